/** Incremental updates of address groups. */

import type { ExecutionContext } from 'ava'
import test from 'ava'
import { followGroups } from '../../simulator/compile/group.ts'
import { Memberships } from '../../simulator/table/group-table.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import { completeGroup, putGroup, updateMembers } from '../../topology/address-group.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Change, Draft, Reader, Store } from '../../topology/store/store.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { scaled } from '../effort.ts'
import { ScaleWorld } from './scale.ts'

const since = '2026-01-01T00:00:00Z'
const addressOf = (at: number) => `10.1.${at >> 8}.${at & 255}`

function move(draft: Draft, come: readonly string[], gone: readonly string[] = []): void {
  const group = draft.get('addressGroup', 'web') ?? { id: 'web', name: 'web', addresses: [] }
  draft.put('addressGroup', group)
  updateMembers(draft, group, { come, gone })
}

/** Returns the members with deltas applied. */
function members(reader: Reader): readonly string[] {
  const group = reader.get('addressGroup', 'web')
  return group === undefined ? [] : completeGroup(reader, group).addresses.toSorted()
}

/** Returns the members that agents of the first release see. */
const listed = (reader: Reader) => reader.get('addressGroup', 'web')?.addresses.toSorted() ?? []

test('the bytes written per membership change do not grow with the group', async (t) => {
  const world = new ScaleWorld({ hosts: 1, ports: 0, networkPorts: 1, networkHosts: 1 })
  const { store, client } = await world.openWhole(0)
  const count = scaled(3_000)
  const each = async (work: (draft: Draft, at: number) => void) => {
    const before = client.sent
    for (let at = 0; at < count; at++)
      await world.settle(() => store.transact((draft) => work(draft, at)))
    return (client.sent - before) / count
  }
  const joining = await each((draft, at) => move(draft, [addressOf(at)]))
  t.is(members(store).length, count)
  t.true(joining < 1_000, `${joining} bytes each`)
  const leaving = await each((draft, at) => move(draft, [], [addressOf(at)]))
  t.deepEqual(members(store), [])
  t.true(leaving < 1_000, `${leaving} bytes each`)
  await world.close()
})

/** Returns a store with a group of `count` members, the last of which are stored as deltas. */
async function large(t: ExecutionContext, count = 100): Promise<Store> {
  const store = await openMemoryStore()
  const all = Array.from({ length: count }, (_, at) => addressOf(at))
  await store.transact((draft) => {
    draft.put('host', { id: 'h1', name: 'h1' })
    announceAgent(draft, 'h1', since)
    draft.put('addressGroup', { id: 'web', name: 'web', addresses: all.slice(0, -1) })
    move(draft, all.slice(-1))
  })
  t.deepEqual(members(store), all.toSorted())
  t.is(listed(store).length, count - 1)
  return store
}

test('putting a complete group gives the same members in either representation', async (t) => {
  const store = await large(t)
  const before = members(store)
  await store.transact((draft) =>
    putGroup(draft, { id: 'web', name: 'other', addresses: [...before.slice(1), '10.9.9.9'] }),
  )
  t.deepEqual(members(store), [...before.slice(1), '10.9.9.9'].toSorted())
  t.is(store.get('addressGroup', 'web')?.name, 'other')
  await store.transact((draft) =>
    putGroup(draft, { id: 'web', name: 'web', addresses: [...before] }),
  )
  t.deepEqual(members(store), before)
  await store.transact((draft) => putGroup(draft, { id: 'web', addresses: ['10.0.0.1'] }))
  t.deepEqual(members(store), ['10.0.0.1'])
  t.deepEqual(store.list('groupedAddress'), [])
})

test('an exported group has all its members in its list', async (t) => {
  const store = await large(t)
  const text = exportText(store)
  t.notRegex(text, /groupedAddress/)
  const other = await openMemoryStore()
  await importText(other, text)
  t.deepEqual(listed(other), members(store))
})

test("the simulator matches a group's members in either representation", async (t) => {
  const store = await large(t)
  const memberships = new Memberships()
  const tags: Tag[] = []
  const snapshot = (['addressGroup', 'groupedAddress'] as const).flatMap((kind) =>
    // TypeScript cannot relate the value's type to the kind.
    store.list(kind).map((value) => ({ kind, id: value.id, value, before: undefined }) as Change),
  )
  followGroups(memberships, snapshot, tags)
  store.watch(({ changes }) => followGroups(memberships, changes, tags))
  const isIn = (at: number) =>
    memberships.find((10 << 24) | (1 << 16) | at)?.groups.has('web') === true
  const check = (why: string) => {
    const now = members(store)
    for (let at = 0; at < 256; at++) t.is(isIn(at), now.includes(addressOf(at)), `${why}: ${at}`)
  }
  check('at first')
  await store.transact((draft) => move(draft, [addressOf(200)], [addressOf(3), addressOf(99)]))
  check('moved')
  tags.length = 0
  await store.transact((draft) => {
    draft.put('addressGroup', { id: 'web', addresses: [...members(draft), addressOf(201)] })
    for (const { id } of draft.list('groupedAddress')) draft.delete('groupedAddress', id)
  })
  t.is(store.list('groupedAddress').length, 0)
  t.is(tags.length, 1, 'nothing depends on its representation')
  check('rewritten')
})
