/** What etcd's refusals mean to the store, and what to do about each. */
import { StoreError } from '../../error.ts'

interface Refusal {
  readonly words: RegExp
  readonly code: string
  /** What etcd does, and what to do about it. */
  readonly means?: readonly [string, string]
}

/**
 * Refusals that etcd tells by words, since several share each of gRPC's codes. The texts are those of
 * etcd's `api/v3rpc/rpctypes/error.go`, the same from 3.4 on.
 */
const refusals: readonly Refusal[] = [
  { words: /request is too large|larger than max|too many operations/, code: 'TOO_LARGE' },
  // A token carries the revision of users and roles that it was made at.
  { words: /revision of auth store is old/, code: 'UNAUTHENTICATED' },
  { words: /authentication is not enabled/, code: 'OPEN_TO_ALL' },
  { words: /lease already exists/, code: 'LEASE_EXISTS' },
  {
    words: /user name is empty/,
    code: 'UNAUTHENTICATED',
    means: ['wants user and password', 'set storeUser, storePassword'],
  },
  {
    words: /authentication failed|invalid user/,
    code: 'PERMISSION_DENIED',
    means: ['wants user and password', 'set storeUser, storePassword'],
  },
]

/** Answers that say nothing of what was asked: another member may do it, or a later moment. */
const passing: ReadonlySet<string> = new Set([
  'UNAVAILABLE',
  'DEADLINE_EXCEEDED',
  'CANCELLED',
  'RESOURCE_EXHAUSTED',
  'INTERNAL',
  'UNKNOWN',
])

/** An error that etcd at `where` answered; `status` is the name of gRPC's code. */
export function etcdError(where: string, status: string, details: string): StoreError {
  if (/database space exceeded/.test(details))
    return new StoreError('NO_SPACE', {
      code: 'etcd-quota-exceeded',
      endpoint: where,
      reason: details,
    })
  const refusal = refusals.find(({ words }) => words.test(details))
  const [does, advice] = refusal?.means ?? []
  if (does !== undefined)
    return new StoreError(
      refusal?.code ?? status,
      `etcd at ${where} ${does}: ${details}; ${advice}`,
    )
  if (refusal === undefined && passing.has(status)) return unreachable(`${where}: ${details}`)
  if (status === 'UNAUTHENTICATED' || status === 'PERMISSION_DENIED')
    return new StoreError(
      status,
      `etcd at ${where} refuses the user: ${details}; look at storeUser and storePassword`,
    )
  const code = status === 'OUT_OF_RANGE' ? 'COMPACTED' : status
  return new StoreError(refusal?.code ?? code, `etcd at ${where}: ${details}`)
}

/** The error of everything that fails because etcd does not answer. */
export function unreachable(why: string): StoreError {
  return new StoreError('UNREACHABLE', { code: 'store-unreachable', reason: why })
}
