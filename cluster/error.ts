/** The error of cluster operations. */
import { ApiError } from '../api/error.ts'

/** Rejects an operation. The message names the remedy, and never contains a token. */
export function refuse(message: string, cause?: unknown): never {
  throw new ApiError('CONFLICT', message, { cause })
}

/** The refusals that a removed host receives. The protocol has no codes, so all versions must keep these texts. */
export const removals = {
  revoked: 'this host was removed from the cluster',
  unlisted:
    'the cluster does not know the key of this host; run midonet cluster leave --force, and join again',
} as const

/** Returns whether another host has refused a call because the caller is no longer a member. */
export function isRemoval(error: unknown): boolean {
  const isRefusal = error instanceof ApiError && error.code === 'CONFLICT'
  return isRefusal && Object.values<string>(removals).includes(error.message)
}

/** Reports a failure that may end, or that another host may not have. */
export function unavailable(message: string): never {
  throw new ApiError('BUSY', message)
}
