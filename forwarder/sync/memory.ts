/**
 * Persistence of flow state across restarts. A new agent restores connections from the flows in the datapath,
 * but an idle connection may have no flow. The agent therefore saves its state periodically and at shutdown,
 * in the format of replication messages.
 */
import { decode, encode } from '../../packet/bytes.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { flagsOf, joinFlags } from '../../simulator/state/entry.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import { findKey, isSameEntry, mergeStick } from './merge.ts'
import { type EntryRecord, type StateRecord, stateMessage, takeFitting } from './message.ts'
import { entryOf, firstShare, recordOf, setFlags } from './record.ts'

const recordsAtOnce = 64

/** The saved state of the previous agent. */
export interface Remembered {
  /** The output of `statePages`. */
  readonly pages: Iterable<Uint8Array>
  /** The age of the saved state. */
  readonly agoMs: number
}

/** Yields the entries that exist at the first page, except those that expire before their page is produced. */
export function* statePages(
  topology: VirtualTopology,
  now: () => number,
): IterableIterator<Uint8Array> {
  let records: StateRecord[] = []
  for (const entry of topology.state.snapshot()) {
    const zone = entry.place < 0 ? undefined : topology.zones.at(entry.zoneNumber)
    const record = zone && recordOf(entry, zone, now())
    if (record !== undefined) records.push(record)
    if (records.length < recordsAtOnce) continue
    yield* pagesOf(records)
    records = []
  }
  for (const vip of topology.balancers.vips())
    for (const { client, member, lastSeenMs } of vip.sticks()) {
      const ageMs = Math.max(0, Math.round(now() - lastSeenMs))
      records.push({ kind: 'stick', vip: vip.id, member, client: client >>> 0, ageMs })
    }
  yield* pagesOf(records)
}

function* pagesOf(records: StateRecord[]): IterableIterator<Uint8Array> {
  while (records.length > 0)
    yield encode(stateMessage, {
      kind: 'records',
      epoch: 0,
      number: 0,
      records: takeFitting(records),
    })
}

/**
 * Restores saved state and returns the number of new entries. Existing entries came from flows, which are
 * newer, so they take precedence. @throws MalformedError
 */
export function recallState(
  { pages, agoMs }: Remembered,
  topology: VirtualTopology,
  nowMs: number,
): number {
  const before = topology.state.size
  const thenMs = nowMs - Math.max(0, agoMs)
  for (const page of pages) {
    const message = decode(stateMessage, page)
    if (message.kind !== 'records') continue
    for (const record of message.records) {
      if (record.kind === 'stick') mergeStick(record, topology.balancers, thenMs, [])
      if (record.kind !== 'entry') continue
      const zone = topology.zones.find(record.zoneKind, record.zone)
      if (zone !== undefined) recallEntry(record, zone, thenMs)
    }
  }
  return topology.state.size - before
}

function recallEntry(record: EntryRecord, zone: Zone, thenMs: number): void {
  const remote = entryOf(record, zone)
  if (remote === undefined) return
  const seenMs = thenMs - record.ageMs
  const known = (findKey(zone, remote.forward) ?? findKey(zone, remote.backward))?.entry
  // The next host of either port fetches the connection, and the datapath needs the port at which it entered.
  const entry = known ?? remote
  if (record.ingress !== '' || record.egress !== '')
    entry.share ??= firstShare(entry, [], record.ingress, record.egress)
  if (known === undefined) {
    if (remote.resetMs !== undefined) remote.resetMs = seenMs
    zone.state.add(remote, seenMs, [])
  } else if (isSameEntry(known, remote)) {
    // Flows reveal neither replies nor the closing state.
    setFlags(known, joinFlags(record.flags, flagsOf(known)), seenMs)
    known.version = Math.max(known.version, record.version)
  }
}
