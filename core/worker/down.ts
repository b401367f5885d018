/** The recognition of calls that have failed because the worker does not run. */
import { hasCode } from '../../values/error.ts'

/** Returns whether a call has failed for a reason that the status reports as `forwarding-stopped`. */
export function isWorkerDown(error: unknown): boolean {
  return hasCode(error, 'STOPPED', 'TIMEOUT')
}
