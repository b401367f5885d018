/** Nova's `mm-ctl` operations on two hosts. */

import test, { type ExecutionContext } from 'ava'
import type { Link } from '../../../datapath/link.ts'
import { Plugging } from '../../../neutron/plugging.ts'
import { codesOf, scopeOf } from '../../runtime/scope.ts'
import { VirtualClock } from '../../runtime/virtual-clock.ts'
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
    find: (name: string) => list().find((link) => link.name === name),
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
  const clock = new VirtualClock()
  const start = (hostId: string) => {
    const scope = scopeOf(t, { clock })
    const host = new Plugging(scope, { store, hostId, links, forwarding, received: () => frames })
    return Object.assign(host, { scope })
  }
  return {
    apply,
    frames,
    device,
    startVm,
    clock,
    links,
    start,
    h1: start('h1'),
    h2: start('h2'),
    binding: () => store.get('binding', 'p1'),
  }
}

test('binding waits for the port, is idempotent, and can move to another interface or host', async (t) => {
  const { apply, clock, h1, h2, binding } = await open(t)
  await Promise.all([h1.plug('p1', tap), clock.advance(9_000).then(() => apply(on('h1')))])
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
    const { apply, frames, clock, start, h1, h2, binding } = await open(t)
    await apply(on('h1'))
    await h1.plug('p1', tap)
    await h2.plug('p1', tap)
    await h2.scope.close()
    start('h2')
    await clock.advance(1_000)
    t.is(binding()?.host, 'h1')
    if (sign === 'a frame') frames.set(tap, 1)
    else await (sign === "Neutron's update" ? apply(on('h2')) : h1.unplug('p1'))
    await clock.advance(20)
    t.is(binding()?.host, 'h2')
  })

test('an aborted migration leaves the port on the source host', async (t) => {
  const { apply, frames, clock, h1, h2, binding } = await open(t)
  await apply(on('h1'))
  await h1.plug('p1', tap)
  await h2.plug('p1', tap)
  await clock.advance(100)
  await h2.unplug('p1')
  frames.set(tap, 1)
  await clock.advance(5_000)
  t.is(binding()?.host, 'h1')
})

test("nova's TAP device is removed for libvirt's, unless a VM has it open", async (t) => {
  const { apply, frames, device, startVm, clock, h1, h2, binding } = await open(t)
  await h2.scope.close()
  await apply(on('h1'))
  device.carrier = false
  await h1.plug('p1', tap)
  await h1.plug('p1', tap)
  t.false(frames.has(tap))
  t.like(binding(), { host: 'h1', interface: tap })
  startVm()
  await clock.advance(20)
  t.true(device.isAnnounced)
  t.is(device.mtu, 1450)
  await h1.plug('p1', tap)
  t.true(frames.has(tap))
  // A soft reboot.
  startVm()
  await clock.advance(1_000)
  t.is(device.mtu, 1450)
})

test("the target of a migration is on standby before libvirt's device exists", async (t) => {
  const { apply, frames, device, startVm, clock, h1, h2, binding } = await open(t)
  await apply(on('h1'))
  await h1.plug('p1', tap)
  await h1.scope.close()
  device.carrier = false
  await h2.plug('p1', tap)
  await clock.advance(1_000)
  t.is(binding()?.host, 'h1')
  startVm()
  frames.set(tap, 1)
  await clock.advance(20)
  t.is(binding()?.host, 'h2')
})

test('a device whose MTU cannot be set is reported until that succeeds', async (t) => {
  const { apply, device, startVm, clock, links, h1, h2 } = await open(t)
  await h2.scope.close()
  await apply(on('h1'))
  await h1.plug('p1', tap)
  const { setMtu } = links
  links.setMtu = () => {
    throw new Error('no memory')
  }
  startVm()
  await clock.advance(2_000)
  t.deepEqual(await codesOf(h1.scope), ['task-failed'])
  links.setMtu = setMtu
  await clock.advance(1_000)
  t.deepEqual(await codesOf(h1.scope), [])
  t.is(device.mtu, 1450)
})
