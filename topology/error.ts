/** The errors of the topology and its store. */
import { formatProblem, type Problem } from '../problems/index.ts'

/** An object does not match its schema. `field` is the path of the invalid field, such as `addresses.0`. */
export class InvalidObjectError extends Error {
  override readonly name = 'InvalidObjectError'
  readonly code = 'INVALID_OBJECT'
  readonly field: string

  constructor(kind: string, field: string, problem: string, options?: ErrorOptions) {
    super(`${kind}: ${field}: ${problem}`, options)
    this.field = field
  }
}

/** A transaction would make the topology invalid. The message includes a remedy. */
export class TopologyError extends Error {
  override readonly name = 'TopologyError'
  readonly code: 'MISSING_REFERENCE' | 'IN_USE' | 'CONFLICT' | 'INVALID'

  constructor(code: TopologyError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** The store cannot be opened, read or written. Examples of `code` are `LOCKED` and `CORRUPT`. */
export class StoreError extends Error {
  override readonly name = 'StoreError'
  readonly code: string
  /** The problem that `midonet status` reports while this error keeps the store from working. */
  readonly problem: Problem

  constructor(code: string, problem: string | Problem, options?: ErrorOptions) {
    super(typeof problem === 'string' ? problem : formatProblem(problem), options)
    this.code = code
    this.problem =
      typeof problem === 'string' ? { code: 'store-unavailable', reason: problem } : problem
  }
}

/** Returns whether an error is a consequence of the problem that the store itself reports. */
export function isStoreOutage(
  store: { readonly problem?: Problem | undefined },
  error: unknown,
): boolean {
  return error instanceof StoreError && store.problem !== undefined
}
