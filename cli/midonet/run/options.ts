/** The options and the failures of `midonet run`. */

import { escapeLines } from '../../../text/escape.ts'
import { errorMessage } from '../../../values/error.ts'

/** Docker's exit status for a failure that is not the container's. */
export const failureStatus = 125

/** The options before `--`. */
export interface RunOptions {
  readonly allow?: readonly string[]
  readonly allowFile?: readonly string[]
  readonly service?: readonly string[]
  readonly observe?: boolean
  readonly report?: string
  readonly saveList?: string
  readonly failOnDenied?: boolean
}

/** Prints a failure or a notice. */
export function warn(error: unknown): void {
  console.error(`midonet: ${escapeLines(errorMessage(error))}`)
}
