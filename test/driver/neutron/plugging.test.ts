/** Nova's `mm-ctl` operations on two hosts. */

import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import type { Link } from '../../../datapath/link.ts'
import { Plugging } from '../../../driver/neutron/plugging.ts'
import { eventually, waitFor } from '../../wait.ts'
import { gone, network, openSync, port } from './world.ts'

const tap = 'tapp1'
const on = (host: string) => port(1, 'red', '10.1.0.11', { 'binding:host_id': `${host}.example` })

async function open(t: ExecutionContext) {
  const { store, apply } = await openSync()
  await apply(...network('red', '10.1.0'))
  await store.transact((draft) => {
    for (const id of ['h1', 'h2']) draft.put('host', { id, name: id })
  })
  const frames = new Map([
    [tap, 0],
    ['other', 0],
  ])
  /** The state of the TAP device while `frames` has an entry for it. */
  const device = { index: 1, kind: 'tun', up: true, carrier: true, mtu: 1500, isAnnounced: false }
  const list = () =>
    [...frames.keys()].map((name) => ({ ...(name === tap && device), name }) as Link)
  const links = {
    list,
    find: (name: string) => list().find((one) => one.name === name),
    remove: (name: string) => frames.delete(name),
    setMtu: (_: string, mtu: number) => Object.assign(device, { mtu }),
  }
  const forwarding = {
    settled: async () => {},
    handleNewLink: () => Object.assign(device, { isAnnounced: true }),
  }
  const startVm = () => {
    Object.assign(device, { index: device.index + 1, carrier: true, mtu: 1500 })
    frames.set(tap, 0)
  }
  let looks = 0
  /** Waits until a standby host has checked its interface several times. */
  const checked = () => {
    const before = looks
    return waitFor(
      'checks of the interface',
      () => looks - before,
      (count) => count >= 3,
    )
  }
  const start = (hostId: string) => {
    const host = new Plugging({
      store,
      hostId,
      links,
      forwarding,
      received() {
        looks++
        return frames
      },
    })
    t.teardown(() => host.close())
    return host
  }
  return {
    apply,
    frames,
    device,
    startVm,
    checked,
    start,
    h1: start('h1'),
    h2: start('h2'),
    binding: () => store.get('binding', 'p1'),
  }
}

test('binding waits for the port, is idempotent, and can move to another interface or host', async (t) => {
  const { apply, h1, h2, binding } = await open(t)
  await Promise.all([h1.plug('p1', tap), sleep(50).then(() => apply(on('h1')))])
  await h1.plug('p1', tap)
  await h1.plug('p1', 'other')
  t.like(binding(), { host: 'h1', interface: 'other' })
  await apply(on('h2'))
  await h2.plug('p1', tap)
  await h1.unplug('p1')
  t.like(binding(), { host: 'h2', interface: tap })
  await apply(gone('ports', 'p1'))
  await h2.unplug('p1')
  t.is(binding(), undefined)
  await t.throwsAsync(h1.plug('p1', 'missing'), { message: /no interface missing/ })
})

for (const sign of ['a frame', "Neutron's update", "the source's unplugging"])
  test(`the target of a migration takes the port upon ${sign}, also after a restart`, async (t) => {
    const { apply, frames, checked, start, h1, h2, binding } = await open(t)
    await apply(on('h1'))
    await h1.plug('p1', tap)
    await h2.plug('p1', tap)
    h2.close()
    start('h2')
    await checked()
    t.is(binding()?.host, 'h1')
    if (sign === 'a frame') frames.set(tap, 1)
    else await (sign === "Neutron's update" ? apply(on('h2')) : h1.unplug('p1'))
    await eventually(t, () => binding()?.host, 'h2')
  })

test('an aborted migration leaves the port on the source host', async (t) => {
  const { apply, frames, h1, h2, binding } = await open(t)
  await apply(on('h1'))
  await h1.plug('p1', tap)
  await h2.plug('p1', tap)
  await h2.unplug('p1')
  frames.set(tap, 1)
  // The host has stopped checking, so no event marks the time. Its timer would fire before this one.
  await sleep(100)
  t.is(binding()?.host, 'h1')
})

test("nova's TAP device is removed for libvirt's, unless a VM has it open", async (t) => {
  const { apply, frames, device, startVm, h1, h2, binding } = await open(t)
  h2.close()
  await apply(on('h1'))
  device.carrier = false
  await h1.plug('p1', tap)
  await h1.plug('p1', tap)
  t.false(frames.has(tap))
  t.like(binding(), { host: 'h1', interface: tap })
  startVm()
  await eventually(t, () => device.isAnnounced, true)
  t.is(device.mtu, 1450)
  await h1.plug('p1', tap)
  t.true(frames.has(tap))
  // A soft reboot.
  startVm()
  await eventually(t, () => device.mtu, 1450)
})

test("the target of a migration is on standby before libvirt's device exists", async (t) => {
  const { apply, frames, device, startVm, checked, h1, h2, binding } = await open(t)
  await apply(on('h1'))
  await h1.plug('p1', tap)
  h1.close()
  device.carrier = false
  await h2.plug('p1', tap)
  await checked()
  t.is(binding()?.host, 'h1')
  startVm()
  frames.set(tap, 1)
  await eventually(t, () => binding()?.host, 'h2')
})
