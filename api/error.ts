/** The error class of the agent's HTTP API. */
import { withTimeout } from '../values/error.ts'

/** A rejected API request. The client receives the code and the message. */
export class ApiError extends Error {
  override readonly name = 'ApiError'
  readonly code:
    | 'INVALID_REQUEST'
    | 'INVALID_OPTION'
    | 'NOT_FOUND'
    | 'CONFLICT'
    | 'TIMEOUT'
    | 'BUSY'
    | 'TOO_LARGE'
    | 'PRECONDITION_FAILED'
    | 'UNAUTHORIZED'
    | 'FORBIDDEN'

  constructor(code: ApiError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** Waits at most `ms` for `work`. @throws ApiError code `TIMEOUT` with `message` */
export function within<T>(ms: number, message: string, work: Promise<T>): Promise<T> {
  return withTimeout(ms, work, () => new ApiError('TIMEOUT', message))
}
