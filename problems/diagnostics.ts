/** Problems of the files in which the agent records events, traffic and observations. */
import type { Catalog, Failure } from './catalog.ts'

/** `what` is the content of the file, such as `the event history`. */
type FileFailure = Failure & { what: string; file: string }

/** The catalog of these problems. */
export const diagnosticsProblems = {
  'file-read-failed': ({ what, file, reason }: FileFailure) =>
    `the agent cannot read ${what} in ${file}: ${reason}; make the file readable, or remove it`,
  'file-write-failed': ({ what, file, reason }: FileFailure) =>
    `the agent cannot write ${what} to ${file}: ${reason}; free space there, or make the directory writable`,
} satisfies Catalog
