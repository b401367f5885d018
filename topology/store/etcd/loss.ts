/**
 * What a host would lose by taking over what it reads from etcd. An etcd that suddenly has little is
 * likelier another one, an empty one or an old snapshot than everybody's wish.
 */

import { type HeldRemovals, sentenceOf } from '../../deletion-guard.ts'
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
  const what = hasHead
    ? `etcd lacks ${gone} of the ${all} objects that this host knows: look whether it is another ` +
      'etcd, or restored from an old snapshot'
    : `etcd has no topology, but this host has one of ${all} objects: restore etcd from its ` +
      'snapshot, or write the topology back: midonet store import leveldb:<state dir>/replica ' +
      '--to etcd://…'
  if (held.allows(source, { gone, all, what, doubtful: !hasHead && gone > 0 })) return
  throw new StoreError('HELD', sentenceOf(source, what))
}

/** Whether somebody would miss such objects: shares of ports come and go by themselves. */
function isWanted(kind: Kind): boolean {
  return !isEphemeral(kind) && kind !== 'natShare'
}

/** What etcd has is right again. */
export function endLoss(held: HeldRemovals): void {
  held.allows(source, { gone: 0, all: 0, what: '' })
}
