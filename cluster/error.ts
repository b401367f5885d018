/** The error of cluster operations. */
import { ApiError } from '../api/error.ts'

/** Rejects an operation. The message names the remedy, and never contains a token. */
export function refuse(message: string, cause?: unknown): never {
  throw new ApiError('CONFLICT', message, { cause })
}

/** Reports a failure that may end, or that another host may not have. */
export function unavailable(message: string): never {
  throw new ApiError('BUSY', message)
}
