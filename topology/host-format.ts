/**
 * Feature gating for rolling upgrades. Each agent announces the format that it can read, and data of a later
 * format is written only while all running agents can read it.
 */
import type { Draft, Reader } from './store/store.ts'

/** The format of this version. It adds `endpoint.allowedAddresses` and `uplink.egress`. */
export const formatRead = 7

/**
 * The first released format. It covers `groupedAddress`, observing chains, path probes, VTEP and OpenStack
 * ports, and `natShare`. The release before it announces no format.
 */
export const baseFormat = 6

/** The format whose agents reply to path probes. */
export const probedFormat = baseFormat
/** The format whose agents allocate source ports with `natShare`. */
export const natShareFormat = baseFormat
/** The format that can read `endpoint.allowedAddresses`. */
export const allowedAddressesFormat = 7
/** The format that can read `uplink.egress`. */
export const egressFormat = 7

/** Says that a host's agent runs, since when, and what it reads. */
export function announceAgent(draft: Draft, id: string, since: string): void {
  draft.put('hostAlive', { id, since })
  draft.put('hostFormat', { id, since, format: formatRead })
}

/** The hosts whose agents say that they read a format. */
export function readersOf(reader: Reader, format: number): readonly string[] {
  return reader
    .list('hostAlive')
    .filter((alive) => {
      const announced = reader.get('hostFormat', alive.id)
      // What a later version said stands for a while when an earlier one is started after it.
      return (
        announced !== undefined && announced.since === alive.since && announced.format >= format
      )
    })
    .map(({ id }) => id)
}

/** Whether all agents that run read a format. */
export function isReadByAll(reader: Reader, format: number): boolean {
  return readersOf(reader, format).length === reader.list('hostAlive').length
}

/** The names of the hosts whose agents run and do not read a format. */
export function hostsBefore(reader: Reader, format: number): readonly string[] {
  const readers = new Set(readersOf(reader, format))
  const older = reader.list('hostAlive').filter(({ id }) => !readers.has(id))
  return older.map(({ id }) => reader.get('host', id)?.name ?? id)
}
