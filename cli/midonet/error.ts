/** A `midonet` command was invalid or failed. The message includes a remedy. */
export class CommandError extends Error {
  override readonly name = 'CommandError'
  readonly code = 'COMMAND_FAILED'
}
