/**
 * While a cluster is upgraded host by host, agents of several versions read what each other writes.
 * Each says what it reads, and what came with a later version is written only while all that run do.
 */
import type { Draft, Reader } from './store/store.ts'

/**
 * What this version reads: 2 is `groupedAddress`; 3 chains that observe, and probes of the way between
 * hosts, which it answers; 4 ports that lead to hardware switches; 5 the ports of OpenStack's machines
 * and gateways; 6 `natShare`; 7 `allowedAddresses` of endpoints. The first version says nothing.
 */
export const formatRead = 7
export const observingFormat = 3
export const probedFormat = 3
export const vtepFormat = 4
export const neutronFormat = 5
export const natShareFormat = 6
export const allowedAddressesFormat = 7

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
      const said = reader.get('hostFormat', alive.id)
      // What a later version said stands for a while when an earlier one is started after it.
      return said !== undefined && said.since === alive.since && said.format >= format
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
  const late = reader.list('hostAlive').filter(({ id }) => !readers.has(id))
  return late.map(({ id }) => reader.get('host', id)?.name ?? id)
}
