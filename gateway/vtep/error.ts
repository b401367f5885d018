/** A switch cannot be reached or did not do what it was asked; the message says what it said. */
export class VtepError extends Error {
  override readonly name = 'VtepError'
  readonly code: 'CONNECTION' | 'PROTOCOL' | 'REFUSED'

  constructor(code: VtepError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}
