/** The incremental placement of connections, compared with a complete computation. */
import test from 'ava'
import { createEndpoint, deleteEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { refilter } from '../../driver/model/endpoint/refilter.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { type Placement, PlacementTable } from '../../forwarder/offload/placement.ts'
import { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { dockerId, hostId } from '../driver/agent.ts'

const network = dockerId(1000)

async function openPlacement() {
  const store = await openMemoryStore()
  const topology = new VirtualTopology(hostId)
  topology.zones.tracksPorts = true
  const table = new PlacementTable(topology, true)
  store.watch((batch) => table.follow(topology.apply(batch).changes))
  await store.transact((draft) => {
    draft.put('host', { id: hostId, name: 'h' })
    draft.put('chain', { id: 'web', name: 'web' })
    const subnets = [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1/24' }]
    const plan = { id: network, subnets, subnets6: [], host: [], hostId, newId: () => 'x' }
    createNetwork(draft, { ...plan, options: readNetworkOptions({}) })
  })
  return { store, topology, table }
}

function start(at: number, ...securityGroups: string[]) {
  return (draft: Draft) => {
    const plan = { id: dockerId(at), network, host: hostId, address6: undefined, mac: undefined }
    createEndpoint(draft, { ...plan, address: `10.1.0.${at + 1}/24`, securityGroups })
    draft.put('binding', { id: dockerId(at), host: hostId, interface: `veth${at}` })
  }
}

function idsOf({ limited, tracked, translated }: Placement) {
  return [limited, tracked, translated].map((zones) => [...zones].map(({ id }) => id).sort())
}

test('the placement equals a complete computation after each change', async (t) => {
  const { store, topology, table } = await openPlacement()
  const action = { kind: 'reverseSnat', verdict: 'accept' } as const
  const label = (draft: Draft) => {
    const endpoint = draft.get('endpoint', dockerId(2))
    const filters = {
      policy: {},
      rates: {},
      securityGroups: ['web'],
      groupsLabel: 'web',
      defaultEgress: undefined,
    }
    if (endpoint !== undefined) refilter(draft, endpoint, filters, () => [])
  }
  const steps: readonly (readonly [tracked: number, (draft: Draft) => unknown])[] = [
    [1, start(1, 'web')],
    [1, start(2)],
    [2, start(3, 'web')],
    [3, label],
    [0, (draft) => draft.put('rule', { id: 'nat', chain: 'web', position: 1, action })],
    [3, (draft) => draft.delete('rule', 'nat')],
    [2, (draft) => draft.delete('binding', dockerId(3))],
    [1, (draft) => deleteEndpoint(draft, dockerId(1))],
  ]
  for (const [tracked, step] of steps) {
    await store.transact((draft) => void step(draft))
    const complete = new PlacementTable(topology, true)
    complete.follow([])
    t.deepEqual(idsOf(table), idsOf(complete), String(step))
    t.is(table.tracked.size, tracked, String(step))
  }
})

test('a new member of a group does not make the placement visit the other members', async (t) => {
  const { store, topology } = await openPlacement()
  for (const at of [1, 2, 3]) await store.transact(start(at, 'web'))
  const summary = () => topology.ports.get(dockerId(1))?.inbound?.summary
  const before = summary()
  await store.transact(start(4, 'web'))
  await store.transact((draft) => deleteEndpoint(draft, dockerId(4)))
  t.not(before, undefined)
  t.is(summary(), before)
})
