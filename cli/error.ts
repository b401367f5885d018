/** A syntax error in a `midonet cli` command, or a failed request to the agent. */
export class CliError extends Error {
  override readonly name = 'CliError'
  readonly code: 'SYNTAX' | 'REFUSED' | 'UNREACHABLE' | 'NOT_FOUND'

  /** The index of the operation that the agent rejected in a transaction. */
  readonly operation: number | undefined

  constructor(
    code: CliError['code'],
    message: string,
    options?: ErrorOptions & { readonly operation?: number | undefined },
  ) {
    super(message, options)
    this.code = code
    this.operation = options?.operation
  }

  /** The exit status: 2 for a syntax error, and 1 for any other failure. */
  get status(): number {
    return this.code === 'SYNTAX' ? 2 : 1
  }
}

/** Creates a syntax error in the wording of Midokura's midonet-cli. `rest` starts at the offending word. */
export function syntaxError(rest: readonly string[], hint?: string): CliError {
  const what =
    rest.length === 0
      ? 'Missing arguments, incomplete command'
      : `Syntax error at: ${rest.join(' ')}`
  return new CliError('SYNTAX', hint === undefined ? what : `${what} (${hint})`)
}

/** Reports a missing argument. @throws CliError code `SYNTAX` */
export function missing(what: string): never {
  throw syntaxError([], what)
}
