/**
 * The progress of the write-back after a restore of the store (cluster/hosts/write-back.ts). The first host to notice
 * the restore lists all hosts, and each host removes itself when it has written its objects back. No address is
 * allocated in the meantime, because a container that the store does not know yet may have it.
 */
import { StoreError } from './error.ts'
import type { Recovery } from './model.ts'
import { recoveryId } from './schema/host.ts'
import type { Draft, Reader } from './store/store.ts'

/** Returns the record of the last restore, if there was one. */
export function recoveryOf(reader: Reader): Recovery | undefined {
  return reader.get('recovery', recoveryId)
}

/** Returns the number of the last restore, or 0. */
export function generationOf(reader: Reader): number {
  return recoveryOf(reader)?.generation ?? 0
}

/** Returns whether a host has not written its objects back since the last restore. */
export function isUnconfirmed(reader: Reader, host: string): boolean {
  return recoveryOf(reader)?.unconfirmed.includes(host) === true
}

/** Returns the ids of the hosts for which the allocation of addresses waits. */
export function awaitedHosts(reader: Reader): readonly string[] {
  const recovery = recoveryOf(reader)
  if (recovery?.isWaiting !== true) return []
  return recovery.unconfirmed.filter((id) => reader.get('removedHost', id) === undefined)
}

/** Returns the problem that reports the wait, while it lasts. */
export function waitProblem(reader: Reader) {
  const hosts = awaitedHosts(reader).map((id) => reader.get('host', id)?.name ?? id)
  return hosts.length === 0 ? undefined : ({ code: 'store-awaits-hosts', hosts } as const)
}

/** @throws StoreError code `RECOVERING` while the allocation of addresses waits */
export function requireRecovered(reader: Reader): void {
  const problem = waitProblem(reader)
  if (problem !== undefined) throw new StoreError('RECOVERING', problem)
}

/** Starts the wait before any host has noticed the restore. The first one that does replaces this record. */
export function awaitOtherHosts(draft: Draft, own: string): void {
  const unconfirmed = draft.list('host').flatMap(({ id }) => (id === own ? [] : id))
  if (recoveryOf(draft) === undefined && unconfirmed.length > 0)
    draft.put('recovery', { id: recoveryId, generation: 0, unconfirmed, isWaiting: true })
}

/** Records that the store has all objects of a host. */
export function confirmHost(draft: Draft, host: string): void {
  const recovery = recoveryOf(draft)
  if (recovery === undefined) return
  const unconfirmed = recovery.unconfirmed.filter((id) => id !== host)
  draft.put('recovery', { ...recovery, unconfirmed })
  if (awaitedHosts(draft).length === 0) endWait(draft, recovery.generation)
}

/** Ends the wait of a restore. The remaining hosts can still write back later. */
export function endWait(draft: Draft, generation: number): void {
  const recovery = recoveryOf(draft)
  if (recovery?.generation === generation) draft.put('recovery', { ...recovery, isWaiting: false })
}
