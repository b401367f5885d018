/** A switch is unreachable or rejected a request. The message includes the switch's error text. */
export class VtepError extends Error {
  override readonly name = 'VtepError'
  readonly code: 'CONNECTION' | 'PROTOCOL' | 'REFUSED'

  constructor(code: VtepError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}
