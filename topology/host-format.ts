/**
 * The host format: the version of the objects that an agent can read. Each agent announces its format, so that the
 * agents of a cluster can be upgraded one at a time. A new field may be written to the store only while
 * `outdatedHosts` is empty.
 */
import type { Draft, Reader } from './store/store.ts'

/** The format of this version. */
export const formatRead = 10

/** The latest release before this version. It is the oldest whose agents may run beside this one. */
export const oldestPeer = { version: '0.3.0', format: 9 } as const

/** Records that a host's agent is running, its start time, and the format that it can read. */
export function announceAgent(draft: Draft, id: string, since: string): void {
  draft.put('hostAlive', { id, since })
  draft.put('hostFormat', { id, since, format: formatRead })
}

/** Returns whether a host may write the current format. The store may still have the record of its previous agent. */
export function mayWriteFormat(reader: Reader, host: string): boolean {
  return outdatedHosts(reader).every(({ id }) => id === host)
}

/** Returns the hosts whose running agents cannot read a format. */
export function outdatedHosts(
  reader: Reader,
  format = formatRead,
): readonly { readonly id: string; readonly name: string }[] {
  return reader.list('hostAlive').flatMap(({ id, since }) => {
    const announced = reader.get('hostFormat', id)
    // The announcement of the host's previous agent remains if the running one makes none.
    if (announced?.since === since && announced.format >= format) return []
    return { id, name: reader.get('host', id)?.name ?? id }
  })
}
