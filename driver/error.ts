/** The error class of the network, IPAM and CNI drivers. */

import { StoreError } from '../topology/error.ts'
import { errorMessage, hasCode, withTimeout } from '../values/error.ts'

/** A rejected driver call. Docker shows the message to the user, so it should include a remedy. */
export class DriverError extends Error {
  override readonly name = 'DriverError'
  readonly code:
    | 'INVALID_REQUEST'
    | 'UNKNOWN_OPTION'
    | 'INVALID_OPTION'
    | 'NOT_FOUND'
    | 'CONFLICT'
    | 'OVERLAP'
    | 'PORT_IN_USE'
    | 'NOT_READY'
    | 'TIMEOUT'
    | 'BUSY'

  constructor(code: DriverError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** Waits at most `ms` for `work`. @throws DriverError code `TIMEOUT` with `message` */
export function within<T>(ms: number, message: string, work: Promise<T>): Promise<T> {
  return withTimeout(ms, work, () => new DriverError('TIMEOUT', message))
}

/** Docker stores only the text of a refusal, so these words mark one that is temporary (restart/failed-start.ts). */
export const temporaryMark = 'try again'

/** Returns the message with which a call of Docker is refused. */
export function refusalOf(error: unknown): string {
  const message = errorMessage(error)
  const isTemporary =
    error instanceof StoreError
      ? error.code !== 'TOO_LARGE'
      : hasCode(error, 'TIMEOUT', 'BUSY', 'NOT_READY', 'STOPPED')
  if (!isTemporary) return message
  const named = message.startsWith('midonet') ? message : `midonet: ${message}`
  return named.includes(temporaryMark) ? named : `${named}; ${temporaryMark} later`
}
