/** Transactions that validation must accept. */
import test from 'ava'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { bridgePort, putNetwork, putSecondRouter, route, routerPort, station } from './fixture.ts'

const allowed: readonly (readonly [title: string, work: (draft: Draft) => void])[] = [
  [
    'a topology can be deleted in one transaction, in any order',
    (draft) => {
      for (const kind of ['host', 'bridge', 'router', 'port', 'network'] as const) {
        for (const { id } of draft.list(kind)) draft.delete(kind, id)
      }
      for (const kind of ['binding', 'endpoint'] as const) draft.delete(kind, 'web')
    },
  ],
  [
    'bridges are linked to each other',
    (draft) => {
      draft.put('bridge', { id: 'b2', adminUp: true })
      draft.put('port', bridgePort('a', { peer: 'b' }))
      draft.put('port', bridgePort('b', { bridge: 'b2', peer: 'a' }))
    },
  ],
  [
    'a router port can have a /31 or /32 address',
    (draft) => {
      draft.put('port', routerPort('p', { addresses: ['10.8.0.0/31'] }))
      draft.put('port', routerPort('q', { addresses: ['10.8.0.2/32'] }))
    },
  ],
  [
    'unconnected routers can have the same subnets',
    (draft) => {
      putSecondRouter(draft)
      draft.put('port', routerPort('p', { router: 'r2' }))
    },
  ],
  [
    'a static entry can move to another port in one transaction',
    (draft) => {
      draft.put('port', bridgePort('web'))
      draft.put('port', bridgePort('p', { stations: [station(10)] }))
    },
  ],
  [
    'the same static entry can be on two bridges',
    (draft) => {
      draft.put('bridge', { id: 'b2', adminUp: true })
      draft.put('port', bridgePort('p', { bridge: 'b2', stations: [station(10)] }))
    },
  ],
  [
    'a static neighbour can be a gateway outside the subnets',
    (draft) => {
      const neighbors = [{ address: '169.254.7.7', mac: '02:00:00:00:00:77' }]
      draft.put('port', routerPort('gw', { peer: 'up', neighbors }))
      draft.put('route', route('r', { gateway: '169.254.7.7' }))
    },
  ],
  [
    'bridges and routers need no name',
    (draft) => {
      draft.put('bridge', { id: 'b2', adminUp: true })
      draft.put('bridge', { id: 'b3', adminUp: true })
    },
  ],
  [
    'a name can move to another object',
    (draft) => {
      draft.put('router', { id: 'ro', name: 'old', adminUp: true })
      draft.put('router', { id: 'r2', name: 'main', adminUp: true })
    },
  ],
]

for (const [title, work] of allowed) {
  test(`allowed: ${title}`, async (t) => {
    const store = await openMemoryStore()
    await store.transact(putNetwork)
    await store.transact(work)
    t.is(store.revision, 2)
  })
}
