/** A command was typed wrong, or cannot be done; the message says what would do. */
export class CommandError extends Error {
  override readonly name = 'CommandError'
  readonly code = 'COMMAND_FAILED'
}
