/** Mapping of etcd errors to store errors with remedies. */
import { StoreError } from '../../error.ts'

interface KnownError {
  readonly pattern: RegExp
  readonly code: string
  /** The problem and the remedy, for the message. */
  readonly explanation?: readonly [string, string]
}

/**
 * Errors that are identified by their text, because several share each gRPC code. The texts come from etcd's
 * `api/v3rpc/rpctypes/error.go` and are unchanged since 3.4.
 */
const knownErrors: readonly KnownError[] = [
  { pattern: /request is too large|larger than max|too many operations/, code: 'TOO_LARGE' },
  // A token becomes invalid when users or roles change.
  { pattern: /revision of auth store is old/, code: 'UNAUTHENTICATED' },
  { pattern: /authentication is not enabled/, code: 'OPEN_TO_ALL' },
  { pattern: /lease already exists/, code: 'LEASE_EXISTS' },
  {
    pattern: /user name is empty/,
    code: 'UNAUTHENTICATED',
    explanation: ['requires a user and password', 'set storeUser and storePassword'],
  },
  {
    pattern: /authentication failed|invalid user/,
    code: 'PERMISSION_DENIED',
    explanation: ['requires a user and password', 'set storeUser and storePassword'],
  },
]

/** The gRPC codes after which a request may succeed later or on another member. */
const transient: ReadonlySet<string> = new Set([
  'UNAVAILABLE',
  'DEADLINE_EXCEEDED',
  'CANCELLED',
  'RESOURCE_EXHAUSTED',
  'INTERNAL',
  'UNKNOWN',
])

/** Converts an error from the etcd endpoint `where`. `status` is the name of the gRPC code. */
export function etcdError(where: string, status: string, details: string): StoreError {
  if (/database space exceeded/.test(details))
    return new StoreError('NO_SPACE', {
      code: 'etcd-quota-exceeded',
      endpoint: where,
      reason: details,
    })
  const known = knownErrors.find(({ pattern }) => pattern.test(details))
  const [problem, remedy] = known?.explanation ?? []
  if (problem !== undefined)
    return new StoreError(
      known?.code ?? status,
      `etcd at ${where} ${problem}: ${details}; ${remedy}`,
    )
  if (known === undefined && transient.has(status))
    return unreachable(`${where}: ${causeOf(details)}`)
  if (status === 'UNAUTHENTICATED' || status === 'PERMISSION_DENIED')
    return new StoreError(
      status,
      `etcd at ${where} rejected the user: ${details}; check storeUser and storePassword`,
    )
  const code = status === 'OUT_OF_RANGE' ? 'COMPACTED' : status
  return new StoreError(known?.code ?? code, `etcd at ${where}: ${details}`)
}

/** Removes the text that gRPC and OpenSSL put around the cause of a failed connection. */
function causeOf(details: string): string {
  const cause = /Last error: (?:Error[^:]*: )?(.*?)\.?\s*(?:Resolution note.*)?$/s.exec(
    details,
  )?.[1]
  return /SSL routines:[^:]*:([^:]+)/.exec(details)?.[1] ?? cause ?? details
}

/** Returns the error for operations that fail because etcd does not respond. */
export function unreachable(why: string): StoreError {
  return new StoreError('UNREACHABLE', { code: 'store-unreachable', reason: why })
}
