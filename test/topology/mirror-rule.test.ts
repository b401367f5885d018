/** Validation of mirrors and of port VLANs. */
import test from 'ava'
import { InvalidObjectError } from '../../topology/error.ts'
import type { Mirror } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { testRefusals } from './refusal.ts'

function putPorts(draft: Draft): void {
  draft.put('bridge', { id: 'lan', adminUp: true })
  for (const id of ['one', 'two'])
    draft.put('port', { id, kind: 'bridge', bridge: 'lan', adminUp: true })
}

const mirror: Mirror = {
  id: 'm',
  device: { kind: 'port', id: 'one' },
  point: 'preIn',
  toPort: 'two',
}

function putMirror(draft: Draft, changed: Partial<Mirror>): void {
  putPorts(draft)
  draft.put('mirror', { ...mirror, ...changed })
}

testRefusals([
  [
    'a mirror needs its device',
    (d) => putMirror(d, { device: { kind: 'router', id: 'none' } }),
    'MISSING_REFERENCE',
    /mirror m: device: router none does not exist/,
  ],
  [
    'a mirror needs its port',
    (d) => putMirror(d, { toPort: 'none' }),
    'MISSING_REFERENCE',
    /mirror m: toPort: port none does not exist/,
  ],
  [
    'a port is not mirrored to itself',
    (d) => putMirror(d, { toPort: 'one' }),
    'INVALID',
    /mirror m: toPort: it is the mirrored port itself; choose another/,
  ],
  [
    'a mirror cannot match on connection state',
    (d) => putMirror(d, { conditions: [{}, { flow: { is: 'return' } }] }),
    'INVALID',
    /mirror m: condition 1: flow is not available to mirrors/,
  ],
  [
    'an ingress mirror cannot match on the egress port',
    (d) => putMirror(d, { point: 'postIn', conditions: [{ outPorts: { is: ['two'] } }] }),
    'INVALID',
    /mirror m: condition 0: outPorts is not available at ingress/,
  ],
  [
    "a mirror's condition must be valid",
    (d) => putMirror(d, { conditions: [{ srcPorts: { is: { first: 2, last: 1 } } }] }),
    'INVALID',
    /mirror m: condition 0: condition.srcPorts: last is before first/,
  ],
])

test("a mirrored device and a mirror's target port cannot be deleted", async (t) => {
  const store = await openMemoryStore()
  await store.transact((d) =>
    putMirror(d, { point: 'preOut', conditions: [{ outPorts: { is: ['two'] } }] }),
  )
  for (const id of ['one', 'two'])
    await t.throwsAsync(
      store.transact((d) => d.delete('port', id)),
      {
        message: new RegExp(`port ${id} is in use by mirror m`),
      },
    )
})

test('a VLAN id is between 1 and 4094', async (t) => {
  const store = await openMemoryStore()
  await store.transact(putPorts)
  const port = { id: 'one', kind: 'bridge', bridge: 'lan', adminUp: true } as const
  for (const vlan of [0, 4095, 1.5])
    await t.throwsAsync(
      store.transact((d) => d.put('port', { ...port, vlan })),
      {
        instanceOf: InvalidObjectError,
        message: /vlan/,
      },
    )
  await store.transact((d) => d.put('port', { ...port, vlan: 4094 }))
  t.like(store.get('port', 'one'), { vlan: 4094 })
})
