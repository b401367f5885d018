/** The validation and the commit of the operations of a request. */
import type { Express, Response } from 'express'
import type { Kind } from '../topology/model.ts'
import type { Draft, Reader, Revision, Store } from '../topology/store/store.ts'
import { ApiError, within } from './error.ts'
import { applyOperations, type Operation, type OperationResult } from './operation.ts'
import { afterCommit } from './routes.ts'
import { checkVipPorts, type PortOwnerLookup } from './vip-ports.ts'

/** The time limit for a commit. */
const commitMs = 12_000

/** Runs `commit` after the BGP sessions that a change would end have been drained. */
export type DrainBefore = <T>(
  change: { readonly kinds: readonly Kind[]; readonly apply: (draft: Draft) => unknown },
  commit: () => Promise<T>,
) => Promise<T>

/** The dependencies of transactions. */
export interface TransactionDependencies {
  readonly drainBefore?: DrainBefore | undefined
  readonly store: Store
  readonly vipPorts?: PortOwnerLookup | undefined
  /** Resolves when the datapath and the gateway reflect a revision. */
  readonly settled?: ((revision: Revision) => Promise<void>) | undefined
}

/** `caller` is the response of the request. */
export interface Transactions {
  /** Throws the error that `commit` would throw now. */
  check(operations: readonly Operation[], caller: Response): Promise<void>
  /** `guard` runs within the transaction, before the operations, and rejects it by throwing. */
  commit(
    operations: readonly Operation[],
    caller: Response,
    guard?: (reader: Reader) => void,
  ): Promise<{ readonly done: readonly OperationResult[]; readonly revision: Revision }>
}

/** The routes of a feature, which may change the topology in the same way as those under `/v1`. */
export type FeatureRoutes = (app: Express, transactions: Transactions) => void

/** Returns the transactions of a store. */
export function transactionsOf(dependencies: TransactionDependencies): Transactions {
  const { store, vipPorts, settled, drainBefore } = dependencies
  const inTime = (work: Promise<void>) => within(commitMs, 'the store timed out; try again', work)
  const checkPorts = async (operations: readonly Operation[], apply: (draft: Draft) => unknown) => {
    const mayPublish = ({ kind, op }: Operation) => kind === 'vip' && op !== 'delete'
    if (vipPorts && operations.some(mayPublish)) await inTime(checkVipPorts(store, vipPorts, apply))
  }
  return {
    async check(operations, caller) {
      const apply = (draft: Draft) => applyNoting(caller, draft, operations)
      await checkPorts(operations, apply)
      await inTime(store.check(apply))
    },
    async commit(operations, caller, guard) {
      const apply = (draft: Draft) => {
        guard?.(draft)
        return applyNoting(caller, draft, operations)
      }
      await checkPorts(operations, apply)
      const late = 'the store timed out; read the object to check whether the change was applied'
      const work = () => within(commitMs, late, applyFor(caller, store, apply))
      const change = { kinds: operations.map(({ kind }) => kind), apply }
      const mayDrain =
        drainBefore !== undefined && store.problem === undefined && store.list('bgpPeer').length > 0
      const { value, revision } = await (mayDrain ? drainBefore(change, work) : work())
      await afterCommit(settled?.(revision), commitMs)
      return { done: value, revision }
    },
  }
}

/** Applies a change, unless the client has disconnected or timed out while the transaction was queued. */
function applyFor<T>(caller: Response, store: Store, apply: (draft: Draft) => T) {
  return store.transact((draft) => {
    // The client no longer expects this change, which must not overwrite its later ones.
    if (caller.destroyed || caller.headersSent)
      throw new ApiError('BUSY', 'the client disconnected before the change was applied')
    return apply(draft)
  })
}

/** Applies the operations. The error response of a transaction identifies the operation that failed. */
function applyNoting(caller: Response, draft: Draft, operations: readonly Operation[]) {
  return applyOperations(draft, operations, (index) => {
    if (operations.length > 1) caller.locals.operation = index
  })
}
