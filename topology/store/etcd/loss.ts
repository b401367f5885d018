/**
 * What a host would lose by taking over what it reads from etcd. An etcd that suddenly has little is
 * likelier another one, an empty one or an old snapshot than everybody's wish.
 */

import { type HeldRemovals, pausedProblem, type Removal } from '../../deletion-guard.ts'
import { StoreError } from '../../error.ts'
import { type Kind, kinds } from '../../model.ts'
import { isEphemeral } from '../../schema/host.ts'
import type { Change, Reader } from '../store.ts'

/** What `midonet repair --confirm` calls it. */
const source = 'store'

/** @throws StoreError code `HELD` when it is too much, until somebody confirms it */
export function checkLoss(
  held: HeldRemovals,
  reader: Reader,
  changes: readonly Change[],
  hasHead: boolean,
): void {
  const durable = kinds.filter(isWanted)
  const all = durable.reduce((sum, kind) => sum + reader.list(kind).length, 0)
  const gone = changes.filter(({ kind, value }) => value === undefined && isWanted(kind)).length
  const removal: Removal = {
    gone,
    all,
    cause: { code: hasHead ? 'etcd-objects-missing' : 'etcd-empty' },
    doubtful: !hasHead && gone > 0,
  }
  if (!held.allows(source, removal)) throw new StoreError('HELD', pausedProblem(source, removal))
}

/** Whether somebody would miss such objects: shares of ports come and go by themselves. */
function isWanted(kind: Kind): boolean {
  return !isEphemeral(kind) && kind !== 'natShare'
}

/** What etcd has is right again. */
export function endLoss(held: HeldRemovals): void {
  held.allows(source, { gone: 0, all: 0, cause: { code: 'etcd-objects-missing' } })
}
