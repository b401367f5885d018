/** Validation of chains, rules and groups. */
import test from 'ava'
import type { Condition, RuleAction } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { bridgePort, putNetwork } from './fixture.ts'
import { type Refusal, testRefusals } from './refusal.ts'

const accept: RuleAction = { kind: 'accept' }

function putRule(condition: Condition, action: RuleAction = accept): (draft: Draft) => void {
  return (draft) => {
    draft.put('chain', { id: 'c' })
    draft.put('rule', { id: 'r', chain: 'c', position: 1, condition, action })
  }
}

const anywhere = { first: '10.0.0.1', last: '10.0.0.1' }

const refusals: readonly Refusal[] = [
  [
    "a rule's chain must exist",
    (draft) => draft.put('rule', { id: 'r', chain: 'none', position: 1, action: accept }),
    'MISSING_REFERENCE',
    /rule r: chain: chain none does not exist/,
  ],
  [
    'a jump target must exist',
    putRule({}, { kind: 'jump', chain: 'none' }),
    'MISSING_REFERENCE',
    /action\.chain: chain none does not exist/,
  ],
  [
    'a redirect target must exist',
    putRule({}, { kind: 'redirect', port: 'none', direction: 'out' }),
    'MISSING_REFERENCE',
    /action\.port: port none does not exist/,
  ],
  [
    'a VLAN priority needs a VLAN tag',
    putRule({}, { kind: 'redirect', port: 'up', direction: 'out', pushPriority: 3 }),
    'INVALID',
    /action\.pushPriority: a priority needs a VLAN tag/,
  ],
  [
    'a filter chain must exist',
    (draft) => draft.put('bridge', { id: 'x', adminUp: true, inboundChain: 'none' }),
    'MISSING_REFERENCE',
    /inboundChain: chain none does not exist/,
  ],
  [
    "a port's groups must exist",
    (draft) => draft.put('port', bridgePort('p', { portGroups: ['none'] })),
    'MISSING_REFERENCE',
    /portGroups\.0: portGroup none does not exist/,
  ],
  [
    'a group in a condition must exist',
    putRule({ dstGroup: { is: 'none' } }),
    'MISSING_REFERENCE',
    /condition\.dstGroup: addressGroup none does not exist/,
  ],
  [
    'a device in a condition must exist',
    putRule({ traversed: { is: { kind: 'router', id: 'none' } } }),
    'MISSING_REFERENCE',
    /condition\.traversed: router none does not exist/,
  ],
  [
    'a chain in use is not deleted',
    (draft) => {
      draft.put('chain', { id: 'c' })
      draft.put('bridge', { id: 'x', adminUp: true, outboundChain: 'c' })
      draft.delete('chain', 'c')
    },
    'MISSING_REFERENCE',
    /chain c does not exist/,
  ],
  [
    'two rules do not share a position',
    (draft) => {
      putRule({})(draft)
      draft.put('rule', { id: 'r2', chain: 'c', position: 1, action: accept })
    },
    'CONFLICT',
    /position 1 of chain c is already in use/,
  ],
  [
    'a dynamic SNAT has ports',
    putRule({}, { kind: 'snat', targets: [anywhere], verdict: 'accept' }),
    'INVALID',
    /rule r: action\.targets\.0: snat needs ports.*use staticSnat/,
  ],
  [
    'a target range must be ascending',
    putRule(
      {},
      { kind: 'dnat', targets: [{ first: '10.0.0.2', last: '10.0.0.1' }], verdict: 'accept' },
    ),
    'INVALID',
    /last is before first/,
  ],
  [
    'port 0 is never allocated',
    putRule({}, { kind: 'masquerade', ports: { first: 0, last: 9 }, verdict: 'accept' }),
    'INVALID',
    /port 0 cannot be used/,
  ],
  [
    'a port range must be ascending',
    putRule({ dstPorts: { is: { first: 2, last: 1 } } }),
    'INVALID',
    /condition\.dstPorts: last is before first/,
  ],
  [
    'each range in a list of ports must be ascending',
    putRule({ srcPorts: { is: { first: 1, last: 1, more: [{ first: 9, last: 8 }] } } }),
    'INVALID',
    /condition\.srcPorts: last is before first; write 8 first/,
  ],
  [
    'ports cannot be matched in later fragments',
    putRule({ dstPorts: { is: { first: 1, last: 2 } }, fragments: 'any' }),
    'INVALID',
    /any have no ports/,
  ],
  [
    'NAT cannot be limited to first fragments',
    putRule(
      { fragments: 'header' },
      { kind: 'masquerade', ports: { first: 1, last: 9 }, verdict: 'accept' },
    ),
    'INVALID',
    /would lose the later ones/,
  ],
]

testRefusals(refusals)

test('a chain with rules and groups is accepted, and cannot be deleted while in use', async (t) => {
  const store = await openMemoryStore()
  await store.transact(putNetwork)
  await store.transact((draft) => {
    putRule({ srcGroup: { is: 'g', not: true }, inPortGroup: { is: 'pg' } })(draft)
    draft.put('addressGroup', { id: 'g', name: 'web', addresses: ['10.0.0.1'] })
    draft.put('portGroup', { id: 'pg', name: 'web' })
    draft.put('port', bridgePort('p', { portGroups: ['pg'], inboundChain: 'c' }))
  })
  for (const [kind, id] of [
    ['chain', 'c'],
    ['addressGroup', 'g'],
    ['portGroup', 'pg'],
  ] as const)
    await t.throwsAsync(
      store.transact((draft) => draft.delete(kind, id)),
      { code: 'IN_USE' },
    )
})
