/** Tests of port ranges, and of the hosts' requests for SNAT ports in the store. */

import test from 'ava'
import { LearnedStateWriter } from '../../core/worker/learned-state.ts'
import { StoreError } from '../../topology/error.ts'
import { type NatRequest, natShareId, writeNatRequest } from '../../topology/nat-share.ts'
import { countPorts, covering, joined, type Span, without } from '../../topology/port-span.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { exportText } from '../../topology/store/transfer.ts'
import fc from '../fast-check.ts'
import { scopeOf } from '../runtime/scope.ts'
import { eventually } from '../wait.ts'

const zone = 'router/r'

function portsOf(spans: readonly Span[]): number[] {
  return spans.flatMap(({ first, last }) =>
    Array.from({ length: last - first + 1 }, (_, at) => first + at),
  )
}

async function storeOf(count: number): Promise<Store> {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    for (let at = 0; at < count; at++) draft.put('host', { id: `h${at}`, name: `h${at}` })
  })
  return store
}

function ask(store: Store, host: string, request: NatRequest) {
  return store.transact((draft) => writeNatRequest(draft, host, request))
}

function take(count: number): NatRequest {
  return { kind: 'take', zone, wish: { range: { first: 1024, last: 65_535 }, count, avoided: [] } }
}

test('range operations agree with the same operations on sets of ports', (t) => {
  const span = fc.tuple(fc.integer({ min: 1, max: 80 }), fc.nat(6))
  const spans = fc.array(span.map(([first, more]) => ({ first, last: first + more })))
  const property = fc.property(
    spans,
    spans,
    fc.integer({ min: 1, max: 4 }),
    (some, cuts, count) => {
      const [ports, cut] = [portsOf(some), portsOf(cuts)]
      const cover = covering(some, count)
      return (
        `${portsOf(without(some, cuts))}` === `${ports.filter((port) => !cut.includes(port))}` &&
        cover.length <= count &&
        ports.every((port) => portsOf(cover).includes(port))
      )
    },
  )
  t.notThrows(() => fc.assert(property))
})

test('a request that is written twice allocates its ports once', async (t) => {
  const store = await storeOf(2)
  for (const host of ['h0', 'h1', 'h0']) await ask(store, host, take(300))
  t.deepEqual(store.get('natShare', natShareId('h0', zone))?.blocks, [
    { first: 1024, last: 1279 },
    { first: 1280, last: 1323 },
  ])
  t.is(store.get('natShare', natShareId('h1', zone))?.blocks[0]?.first, 1324)
})

test('each of a thousand hosts has a distinct reserve', async (t) => {
  const store = await storeOf(1000)
  await store.transact((draft) => {
    for (const { id } of draft.list('host')) writeNatRequest(draft, id, { kind: 'renew' })
  })
  t.is(countPorts(joined(store.list('natShare').flatMap(({ blocks }) => blocks))), 8000)
})

test('the share of a host that has renewed it is not removed', async (t) => {
  const store = await storeOf(2)
  const id = natShareId('h1', zone)
  for (const request of [take(1), { kind: 'renew' }, { kind: 'renew' }] as const)
    await ask(store, 'h1', request)
  await ask(store, 'h0', { kind: 'remove', id, renewals: 1 })
  t.truthy(store.get('natShare', id))
  await ask(store, 'h0', { kind: 'remove', id, renewals: 2 })
  t.is(store.get('natShare', id), undefined)
})

test('shares are not exported and do not prevent the removal of a host', async (t) => {
  const store = await storeOf(2)
  const before = exportText(store)
  await ask(store, 'h1', take(1))
  t.is(exportText(store), before)
  await t.notThrowsAsync(store.transact((draft) => draft.delete('host', 'h1')))
})

test('a request for ports is written when the store recovers', async (t) => {
  const store = await storeOf(2)
  let refusals = 1
  const transact: Store['transact'] = (work) =>
    refusals-- > 0 ? Promise.reject(new StoreError('UNREACHABLE', 'away')) : store.transact(work)
  const writer = new LearnedStateWriter(scopeOf(t), { transact, get: () => undefined }, 'h0')
  writer.add([{ kind: 'natRequest', id: 'take', value: take(5) }])
  writer.add([{ kind: 'natRequest', id: 'take', value: take(7) }])
  const [share] = await eventually(
    t,
    () => store.list('natShare'),
    ({ length }) => length > 0,
  )
  t.deepEqual(share?.blocks, [{ first: 1024, last: 1030 }])
})
