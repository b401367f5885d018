/** The permissions that eBPF needs: the advice in errors and the plugin's capabilities. */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { permissionAdvice } from '../../datapath/ebpf/bpf.ts'

test('before Linux 5.11 the advice mentions the locked-memory limit', (t) => {
  for (const kernel of ['5.10.0-30-amd64', '4.19.0'])
    t.regex(permissionAdvice(kernel), /CAP_SYS_RESOURCE or an unlimited RLIMIT_MEMLOCK/, kernel)
  for (const kernel of ['5.11.0', '6.1.0-28-amd64', '10.0'])
    t.is(permissionAdvice(kernel), 'run as root with CAP_BPF and CAP_NET_ADMIN')
})

test('the managed plugin requests the capability to raise that limit', (t) => {
  const config = readFileSync(new URL('../../../plugin.json', import.meta.url), 'utf8')
  t.true(JSON.parse(config).linux.capabilities.includes('CAP_SYS_RESOURCE'))
})
