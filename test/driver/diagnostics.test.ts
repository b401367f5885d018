import test from 'ava'
import { findDisconnected } from '../../driver/reconcile/diagnostics.ts'
import type { Problem } from '../../problems/index.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { bridgePort, putNetwork, routerPort } from '../topology/fixture.ts'

const cases: readonly (readonly [string, (draft: Draft) => void, Problem])[] = [
  [
    'a bridge that is down',
    (draft) => draft.put('bridge', { id: 'br', adminUp: false }),
    { code: 'bridge-down', network: 'net', bridge: 'br' },
  ],
  [
    'a router that is down',
    (draft) => draft.put('router', { id: 'ro', adminUp: false }),
    { code: 'router-down', network: 'net', router: 'ro' },
  ],
  [
    'the link between bridge and router',
    (draft) => draft.put('port', routerPort('gw', { peer: 'up', adminUp: false })),
    { code: 'router-link-down', network: 'net', port: 'gw' },
  ],
  [
    "a container's port",
    (draft) => draft.put('port', bridgePort('web', { adminUp: false })),
    { code: 'container-port-down', container: 'web' },
  ],
]

for (const [what, turnOff, problem] of cases)
  test(`${what} is reported if a container depends on it`, async (t) => {
    const store = await openMemoryStore()
    await store.transact(putNetwork)
    t.deepEqual(findDisconnected(store, 'h1', new Map()), [])
    await store.transact(turnOff)
    t.deepEqual(findDisconnected(store, 'h1', new Map()), [problem])
    t.deepEqual(findDisconnected(store, 'h2', new Map()), [])
  })
