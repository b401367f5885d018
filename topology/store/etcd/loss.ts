/**
 * The deletion guard for snapshots from etcd. If most objects are suddenly missing, the cluster is probably a
 * different one, empty, or restored from an old snapshot.
 */

import { type Deletion, type DeletionGuard, pausedProblem } from '../../deletion-guard.ts'
import { StoreError } from '../../error.ts'
import { type Kind, kinds } from '../../model.ts'
import { isEphemeral } from '../../schema/host.ts'
import { objectKey } from '../leveldb.ts'
import type { Change, Reader } from '../store.ts'
import { isIndependent } from './commit.ts'
import { headKey } from './history.ts'
import type { KeyValue } from './message.ts'

/** The argument of `midonet repair --confirm`. */
const source = 'store'

/** Checks a snapshot's deletions. @throws StoreError code `HELD` if they need an operator's confirmation */
export function checkLoss(
  guard: DeletionGuard,
  reader: Reader,
  changes: readonly Change[],
  hasHead: boolean,
): void {
  const durable = kinds.filter(isGuarded)
  const all = durable.reduce((sum, kind) => sum + reader.list(kind).length, 0)
  const gone = changes.filter(({ kind, value }) => value === undefined && isGuarded(kind)).length
  const removal: Deletion = {
    gone,
    all,
    cause: { code: hasHead ? 'etcd-objects-missing' : 'etcd-empty' },
    doubtful: !hasHead && gone > 0,
  }
  if (!guard.allows(source, removal)) throw new StoreError('HELD', pausedProblem(source, removal))
}

/**
 * Returns whether a snapshot contradicts the objects that were read at `revision`: an object differs, although neither
 * its key nor the head was written since. This reveals a restore even if etcd has compacted that revision.
 */
export function isRewound(
  entries: readonly KeyValue[],
  changes: readonly Change[],
  revision: number,
): boolean {
  const lost = changes
    .filter((change) => change.before !== undefined && !isIndependent(change))
    // An object that this host has written may have undefined fields, which etcd's copy lacks.
    .filter(({ before, value }) => JSON.stringify(before) !== JSON.stringify(value))
  if (lost.length === 0) return false
  const keys = new Set([headKey, ...lost.map(({ kind, id }) => objectKey(kind, id))])
  return entries.some(({ key, modRevision }) => modRevision <= revision && keys.has(key))
}

/** Returns whether the loss of such objects matters. Port shares are created and deleted automatically. */
function isGuarded(kind: Kind): boolean {
  return !isEphemeral(kind) && kind !== 'natShare'
}

/** Clears a paused deletion after etcd's content has been accepted. */
export function endLoss(guard: DeletionGuard): void {
  guard.allows(source, { gone: 0, all: 0, cause: { code: 'etcd-objects-missing' } })
}
