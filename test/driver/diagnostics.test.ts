import test from 'ava'
import { findCutOff } from '../../driver/reconcile/diagnostics.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { bridgePort, putNetwork, routerPort } from '../topology/fixture.ts'

const cases: readonly (readonly [string, (draft: Draft) => void, RegExp])[] = [
  [
    'a bridge that is down',
    (draft) => draft.put('bridge', { id: 'br', adminUp: false }),
    /^network net: its bridge is down, .*; midonet cli -e 'bridge br set state up'$/,
  ],
  [
    'a router that is down',
    (draft) => draft.put('router', { id: 'ro', adminUp: false }),
    /^network net: its router is down, so it has no way out/,
  ],
  [
    'the link between them',
    (draft) => draft.put('port', routerPort('gw', { peer: 'up', adminUp: false })),
    /^network net: the link to its router is down, .* 'port gw set state up'/,
  ],
  [
    "a container's port",
    (draft) => draft.put('port', bridgePort('web', { adminUp: false })),
    /^container web: its port is down, .* 'port web set state up'/,
  ],
]

for (const [what, turnOff, sentence] of cases)
  test(`${what} is told where a container needs it`, async (t) => {
    const store = await openMemoryStore()
    await store.transact(putNetwork)
    t.deepEqual(findCutOff(store, 'h1'), [])
    await store.transact(turnOff)
    const problems = findCutOff(store, 'h1')
    t.is(problems.length, 1)
    t.regex(problems[0] ?? '', sentence)
    t.deepEqual(findCutOff(store, 'h2'), [])
  })
