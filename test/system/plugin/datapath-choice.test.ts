/** The choice of the datapath over restarts and reboots. It runs in a guest, whose kernel has the Open vSwitch module. */
import { execFileSync } from 'node:child_process'
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import type { Settings } from '../../../core/settings.ts'
import { cleanDatapath, openDatapath } from '../../../core/worker/open-datapath.ts'
import { removeDatapath } from '../../../datapath/ovs/module.ts'
import { openOvsDatapath } from '../../../datapath/ovs/ovs-datapath.ts'

const isModuleLoaded = () => existsSync('/sys/module/openvswitch')

/** Removes what a reboot removes: the datapath and the loaded module. */
function reboot(): void {
  if (!isModuleLoaded()) return
  removeDatapath('midonet')
  execFileSync('busybox', ['rmmod', 'openvswitch'])
}

/** A new host. `start` opens its datapath as an agent does, closes it, and returns its kind. */
function useHost(t: ExecutionContext) {
  const stateDir = mkdtempSync(join(tmpdir(), 'midonet-state-'))
  t.teardown(() => {
    reboot()
    rmSync(stateDir, { recursive: true, force: true })
  })
  const start = async (choice: Settings['datapath']) => {
    const { datapath } = await openDatapath({
      datapath: choice,
      sizes: { connections: 1024 },
      stateDir,
    })
    datapath.close()
    return datapath.kind
  }
  return { stateDir, start }
}

/** Stops the guest's kernel from loading modules, until the returned function is called. */
function hideModules(): () => void {
  const setting = '/proc/sys/kernel/modprobe'
  const program = readFileSync(setting)
  writeFileSync(setting, '/bin/false')
  return () => writeFileSync(setting, program)
}

test.serial('keep chooses eBPF on a new host and does not load the module', async (t) => {
  const { start, stateDir } = useHost(t)
  t.is(await start('keep'), 'ebpf')
  await cleanDatapath(stateDir)
  t.false(isModuleLoaded())
})

test.serial('auto chooses Open vSwitch on a new host, and after a reboot', async (t) => {
  const { start } = useHost(t)
  t.is(await start('auto'), 'ovs')
  reboot()
  t.is(await start('auto'), 'ovs')
})

test.serial(
  'keep adopts the datapath of an earlier release, and chooses it after a reboot',
  async (t) => {
    const { start } = useHost(t)
    openOvsDatapath().close()
    t.is(await start('keep'), 'ovs')
    reboot()
    t.is(await start('keep'), 'ovs')
  },
)

test.serial('keep chooses eBPF after the setting was ebpf, and after a clean-up', async (t) => {
  const { start, stateDir } = useHost(t)
  t.deepEqual(
    [await start('ovs'), await start('ebpf'), await start('keep')],
    ['ovs', 'ebpf', 'ebpf'],
  )
  t.is(await start('ovs'), 'ovs')
  await cleanDatapath(stateDir)
  t.is(await start('keep'), 'ebpf')
})

test.serial('without the module, keep and auto fall back to eBPF, and ovs fails', async (t) => {
  const { start } = useHost(t)
  // The first start loads the modules that the eBPF datapath needs.
  t.deepEqual([await start('ebpf'), await start('ovs')], ['ebpf', 'ovs'])
  reboot()
  const restore = hideModules()
  t.teardown(restore)
  await t.throwsAsync(() => start('ovs'), { message: /no openvswitch module/ })
  t.deepEqual([await start('keep'), await start('auto')], ['ebpf', 'ebpf'])
  restore()
  t.is(await start('keep'), 'ebpf')
})

test.serial('the datapath opens although the choice cannot be recorded', async (t) => {
  const { start, stateDir } = useHost(t)
  rmSync(stateDir, { recursive: true })
  t.deepEqual([await start('ovs'), await start('keep')], ['ovs', 'ovs'])
})
