/** An agent starts with a store that lacks the containers of its host. Their traffic must continue. */
import test from 'ava'
import { frame } from '../packet/frame.ts'
import { host, type Item, put, World } from './world.ts'

const [first, second] = ['mn00000000001', 'mn00000000002']
const mac = (n: number) => `02:00:00:00:00:0${n}`
const eth = (src: number, dst: number) =>
  frame(`eth(src=${mac(src)},dst=${mac(dst)}),eth_type(0x86dd)`)

const items: readonly Item[] = [
  put('bridge', { id: 'red', adminUp: true }),
  ...[first, second].flatMap((name, at) => {
    const stations = [{ mac: mac(at + 1), addresses: [] }]
    const port = { id: name, kind: 'bridge', bridge: 'red', adminUp: true, stations } as const
    return [put('port', port), put('binding', { id: name, host, interface: name })]
  }),
]

/** Builds two communicating containers and an agent whose store has neither. */
function withEmptyStore(): World {
  const world = new World()
  world.put(...items)
  world.send(first, eth(1, 2))
  world.send(second, eth(2, 1))
  world.restart(() => {
    for (const { kind, value } of items.toReversed()) world.topology.remove(kind, value.id)
  })
  return world
}

const leaves = (sent: readonly { readonly interface: string }[]) =>
  sent.map((frame) => frame.interface)

test('containers that are missing from the store keep communicating', (t) => {
  const world = withEmptyStore()
  world.wait(60_000)
  t.deepEqual(leaves(world.send(first, eth(1, 2))), [second])
  t.deepEqual(leaves(world.send(second, eth(2, 1))), [first])
  // New traffic is dropped without installing a flow.
  t.deepEqual(leaves(world.send(first, eth(1, 3))), [])
  t.is(world.datapath.counters().flows, 2)
})

test('the agent adopts their flows when the containers return to the store', (t) => {
  const world = withEmptyStore()
  world.put(...items)
  world.wait(2_000)
  t.is(world.forwarder.status().flows, 2)
  t.deepEqual(leaves(world.send(first, eth(1, 2))), [second])
  world.remove('binding', second)
  t.deepEqual(leaves(world.send(first, eth(1, 2))), [])
})

test('nothing is left after their links are removed', (t) => {
  const world = withEmptyStore()
  for (const name of [first, second]) world.datapath.loseInterface(name)
  world.wait(2_000)
  t.is(world.datapath.counters().flows, 0)
})
