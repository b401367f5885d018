/** The counters of a container's interface, which `docker stats` shows. runc does not start in the guest with 5.10. */
import { execFileSync } from 'node:child_process'
import test from 'ava'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { createKey, writeField } from '../../../packet/flow-key.ts'
import { enterFreshNetwork } from '../../lab/datapath/tap-port.ts'

const sh = (script: string) => execFileSync('sh', ['-ec', script], { encoding: 'utf8' })

test('a container counts the packets that it receives', (t) => {
  enterFreshNetwork()
  for (const at of [1, 2])
    sh(`ip netns add c${at}; ip link add host${at} up type veth peer name eth0 netns c${at}
ip -n c${at} address add 10.0.0.${at}/24 dev eth0; ip -n c${at} link set eth0 up`)
  const datapath = openEbpfDatapath()
  t.teardown(() => datapath.close())
  const ports = ['host1', 'host2'].map((name) => datapath.addPort(name).number)
  for (const [at, port] of ports.entries()) {
    const [key, mask] = [createKey(), createKey()]
    writeField(key, 'inPort', port)
    writeField(mask, 'inPort', 0xffff_ffff)
    datapath.install({ key, mask }, [{ kind: 'output', port: ports[1 - at] ?? 0 }])
  }
  sh('ip netns exec c1 busybox ping -c 20 -i 0.05 -s 1000 10.0.0.2')
  const { rx } = JSON.parse(sh('ip -n c2 -j -s link show eth0'))[0].stats64
  t.true(rx.bytes >= 20_000, `${rx.bytes} bytes`)
})
