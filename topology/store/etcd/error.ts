/** Mapping of etcd errors to store errors with remedies. */
import { StoreError } from '../../error.ts'

interface KnownError {
  readonly words: RegExp
  readonly code: string
  /** What etcd does, and what to do about it. */
  readonly means?: readonly [string, string]
}

/**
 * Errors that are identified by their text, because several share each gRPC code. The texts come from etcd's
 * `api/v3rpc/rpctypes/error.go` and are unchanged since 3.4.
 */
const knownErrors: readonly KnownError[] = [
  { words: /request is too large|larger than max|too many operations/, code: 'TOO_LARGE' },
  // A token carries the revision of users and roles that it was made at.
  { words: /revision of auth store is old/, code: 'UNAUTHENTICATED' },
  { words: /authentication is not enabled/, code: 'OPEN_TO_ALL' },
  { words: /lease already exists/, code: 'LEASE_EXISTS' },
  {
    words: /user name is empty/,
    code: 'UNAUTHENTICATED',
    means: ['requires a user and password', 'set storeUser and storePassword'],
  },
  {
    words: /authentication failed|invalid user/,
    code: 'PERMISSION_DENIED',
    means: ['requires a user and password', 'set storeUser and storePassword'],
  },
]

/** Answers that say nothing of what was asked: another member may do it, or a later moment. */
const transient: ReadonlySet<string> = new Set([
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
  const known = knownErrors.find(({ words }) => words.test(details))
  const [does, advice] = known?.means ?? []
  if (does !== undefined)
    return new StoreError(known?.code ?? status, `etcd at ${where} ${does}: ${details}; ${advice}`)
  if (known === undefined && transient.has(status)) return unreachable(`${where}: ${details}`)
  if (status === 'UNAUTHENTICATED' || status === 'PERMISSION_DENIED')
    return new StoreError(
      status,
      `etcd at ${where} rejected the user: ${details}; check storeUser and storePassword`,
    )
  const code = status === 'OUT_OF_RANGE' ? 'COMPACTED' : status
  return new StoreError(known?.code ?? code, `etcd at ${where}: ${details}`)
}

/** The error of everything that fails because etcd does not answer. */
export function unreachable(why: string): StoreError {
  return new StoreError('UNREACHABLE', { code: 'store-unreachable', reason: why })
}
