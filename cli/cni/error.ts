/** An error for the container runtime. `number` is an error code of the CNI specification. */
export class CniCommandError extends Error {
  override readonly name = 'CniCommandError'
  readonly code = 'CNI_REFUSED'
  readonly number: number

  constructor(number: number, message: string, options?: ErrorOptions) {
    super(message, options)
    this.number = number
  }
}

/** The well-known error codes of the CNI specification 1.1, section "Error". */
export const codes = {
  incompatibleVersion: 1,
  unknownContainer: 3,
  invalidEnvironment: 4,
  io: 5,
  undecodable: 6,
  invalidConfig: 7,
  tryAgain: 11,
  unavailable: 50,
} as const
