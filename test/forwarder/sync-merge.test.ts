/** Merging of replicated flow state, in any order of arrival. */

import type { ExecutionContext } from 'ava'
import test from 'ava'
import { commitState } from '../../forwarder/commit.ts'
import { mergeEntry } from '../../forwarder/sync/merge.ts'
import type { EntryRecord } from '../../forwarder/sync/message.ts'
import { entryOf, recordOf } from '../../forwarder/sync/record.ts'
import { flagsOf, keyKinds, StateEntry, zoneOf } from '../../simulator/state/entry.ts'
import { FlowState } from '../../simulator/state/flow-state.ts'
import { type Zone, Zones, zoneName } from '../../simulator/state/zones.ts'
import { Memberships } from '../../simulator/table/group-table.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'

class Host {
  readonly state = new FlowState()
  readonly zone: Zone
  readonly name: string

  /** `zonesBefore` offsets the zone numbers, which differ between hosts. */
  constructor(name: string, zonesBefore = 0) {
    this.name = name
    const zones = new Zones(this.state, new Memberships())
    for (let at = 0; at < zonesBefore; at++) zones.of('bridge', `b${at}`)
    this.zone = zones.of('router', 'r')
  }

  add(client: number, port: number, nowMs: number): StateEntry {
    const entry = new StateEntry(
      this.zone.number,
      6,
      { kind: keyKinds.snat, src: client, dst: 99, ports: 0x50_0000 | client },
      { kind: keyKinds.reverseSnat, src: 99, dst: 7, ports: ((port << 16) | 0x50) >>> 0 },
    )
    commitState(this.state, [{ kind: 'addState', entry }], nowMs)
    return entry
  }

  records(nowMs: number): EntryRecord[] {
    return [...this.state.entries()].flatMap((entry) => recordOf(entry, this.zone, nowMs) ?? [])
  }

  receive(record: EntryRecord, from: string, number: number, nowMs: number) {
    return mergeEntry(record, this.zone, { from, epoch: 1, number }, nowMs, [])
  }

  view(): string[] {
    return this.records(0)
      .map(({ there, back, flags, version }) => JSON.stringify([there, back, flags, version]))
      .sort()
  }

  /** Returns the client and the translated port of each entry. */
  translations(): string[] {
    return [...this.state.entries()]
      .map(({ forward, backward }) => `${forward.src} as ${backward.ports >>> 16}`)
      .sort()
  }
}

test('an entry of either address family is replicated unchanged', (t) => {
  const [one, other] = [new Host('a'), new Host('b', 5)]
  const { book } = one.state
  const [src, dst, nat] = [1, 2, 3].map((last) => book.numberOf(0x2001_0db8, 0, 0, last))
  const ipv6 = new StateEntry(
    zoneOf(one.zone.number, true),
    17,
    { kind: keyKinds.snat, src: src ?? 0, dst: dst ?? 0, ports: 5 },
    { kind: keyKinds.reverseSnat, src: dst ?? 0, dst: nat ?? 0, ports: 6 },
    book,
  )
  commitState(one.state, [{ kind: 'addState', entry: ipv6 }], 1000)
  one.add(5, 4000, 1500)
  other.state.book.numberOf(1, 2, 3, 4)
  for (const record of one.records(2000)) other.receive(record, 'a', 1, 7000)
  t.deepEqual(other.view(), one.view())
  t.deepEqual(
    [...other.state.entries()].map(({ lastSeenMs }) => lastSeenMs),
    [6000, 6500],
  )
})

test('a translation that replaces an idle translation wins on all hosts', (t) => {
  const [one, other] = [new Host('a'), new Host('b')]
  const old = one.add(5, 4000, 0)
  old.replied = true
  old.version = 3
  for (const record of one.records(0)) other.receive(record, 'a', 1, 0)
  one.state.remove(old, [])
  // The port now belongs to another client, and the old client has another port.
  one.add(6, 4000, 10_000)
  one.add(5, 4001, 10_000)
  for (const record of one.records(10_000)) other.receive(record, 'a', 2, 10_000)
  t.deepEqual(other.translations(), ['5 as 4001', '6 as 4000'])
  t.deepEqual(other.view(), one.view())
})

test('a late message does not restore an entry that its sender has removed', (t) => {
  const [one, other] = [new Host('a'), new Host('b')]
  const old = one.add(5, 4000, 0)
  const late = one.records(0)
  one.state.remove(old, [])
  one.add(6, 4000, 100)
  for (const record of one.records(100)) other.receive(record, 'a', 2, 100)
  const outcomes = late.map((record) => other.receive(record, 'a', 1, 5000).kind)
  t.deepEqual(outcomes, ['ignored'])
  t.deepEqual(other.translations(), ['6 as 4000'])
  t.deepEqual(other.view(), one.view())
})

test('a connection that the balancer moves to another member is updated', (t) => {
  const [one, other] = [new Host('a'), new Host('b')]
  const old = one.add(5, 4000, 0)
  for (const record of one.records(0)) other.receive(record, 'a', 1, 0)
  const entry = new StateEntry(
    one.zone.number,
    6,
    { kind: keyKinds.snat, src: 5, dst: 99, ports: 0x50_0005 },
    { kind: keyKinds.reverseSnat, src: 99, dst: 7, ports: 0x1fa0_0050 },
  )
  commitState(one.state, [{ kind: 'addState', entry, instead: old }], 10)
  t.is(entry.version, 1)
  for (const record of one.records(10)) other.receive(record, 'a', 2, 10)
  t.deepEqual(other.view(), one.view())
  t.deepEqual(other.translations(), [`5 as ${0x1fa0}`])
})

interface Step {
  readonly host: number
  readonly what: 'add' | 'use' | 'sync'
  readonly client: number
  readonly port: number
  readonly to: number
}

const step: fc.Arbitrary<Step> = fc.record({
  host: fc.integer({ min: 0, max: 2 }),
  what: fc.constantFrom('add' as const, 'use' as const, 'sync' as const),
  client: fc.integer({ min: 1, max: 4 }),
  port: fc.integer({ min: 4000, max: 4002 }),
  to: fc.integer({ min: 0, max: 2 }),
})

/** Exchanges all entries between the hosts until they converge. */
function settle(t: ExecutionContext, hosts: readonly Host[], nowMs: number): void {
  for (let round = 0; round < 20; round++) {
    const before = JSON.stringify(hosts.map((host) => host.view()))
    // The exchange is simultaneous: each host sends the state that it had before this round.
    const sent = hosts.map((host) => host.records(nowMs))
    for (const [at, from] of hosts.entries())
      for (const to of hosts)
        if (from !== to)
          for (const record of sent[at] ?? [])
            to.receive(record, from.name, 1_000_000 + round, nowMs)
    if (JSON.stringify(hosts.map((host) => host.view())) === before) return
  }
  t.fail('the hosts never converge')
}

test('after a full exchange all hosts have the same entries, without duplicate tuples', (t) => {
  fc.assert(
    fc.property(fc.array(step, { maxLength: 40 }), (steps) => {
      const hosts = [new Host('a'), new Host('b', 3), new Host('c', 1)]
      let nowMs = 0
      let number = 0
      const late: (() => void)[] = []
      for (const { host: at, what, client, port, to } of steps) {
        const [host, other] = [hosts[at], hosts[to]]
        nowMs += 300
        if (host === undefined || other === undefined) continue
        if (what === 'add') host.add(client, port, nowMs)
        const found = [...host.state.entries()][client % Math.max(1, host.state.size)]
        if (what === 'use' && found !== undefined)
          commitState(
            host.state,
            [{ kind: 'useState', key: found.backward, flags: port === 4000 ? 1 : 0 }],
            nowMs,
          )
        if (what !== 'sync' || other === host) continue
        const records = host.records(nowMs)
        const sent = ++number
        // Every third message is late.
        const deliver = () => records.map((record) => other.receive(record, host.name, sent, nowMs))
        if (sent % 3 === 0) late.push(deliver)
        else deliver()
      }
      for (const deliver of late) deliver()
      settle(t, hosts, nowMs)
      const [first, ...others] = hosts.map((host) => host.view())
      for (const other of others) t.deepEqual(other, first)
      // A conflict removes one of two entries, never both.
      const isAnyAdded = steps.some(({ what }) => what === 'add')
      for (const { state } of hosts) {
        const entries = [...state.entries()]
        t.is(entries.length > 0, isAnyAdded)
        t.is(new Set(entries.map(({ forward }) => forward.src)).size, entries.length)
        t.is(new Set(entries.map(({ backward }) => backward.ports)).size, entries.length)
      }
    }),
    { numRuns: scaled(1500) },
  )
})

test("a VLAN's zone is identified by name on other hosts and is removed with its bridge", (t) => {
  const state = new FlowState()
  const zones = new Zones(state, new Memberships())
  const bridge = zones.of('bridge', 'lan')
  const vlan = zones.inVlan(bridge, 10)
  t.not(vlan.number, bridge.number)
  t.is(zones.find('bridge', zoneName(vlan)), vlan)
  t.is(zones.find('bridge', zoneName(bridge)), bridge)
  t.is(zones.find('bridge', 'other/10'), undefined)
  const side = { kind: keyKinds.track, src: 1, dst: 2, ports: 3 }
  const back = { ...side, src: 2, dst: 1 }
  for (const { number } of [bridge, vlan])
    commitState(state, [{ kind: 'addState', entry: new StateEntry(number, 17, side, back) }], 0)
  t.is(state.size, 2)
  zones.drop('bridge', 'lan')
  t.is(state.size, 0)
  t.is(zones.at(vlan.number), undefined)
})

test('a record is unchanged when its entry is recreated', (t) => {
  const host = new Host('a')
  const entry = host.add(3, 4001, 50)
  entry.replied = true
  const record = recordOf(entry, host.zone, 80)
  const again = record && entryOf(record, host.zone)
  t.is(again && flagsOf(again), flagsOf(entry))
  t.is(record?.ageMs, 30)
})
