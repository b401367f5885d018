import { LinkError } from '../datapath/link.ts'
import { errorMessage } from '../text/error.ts'

/** The way out and in cannot be made or kept; the message says what to do. */
export class GatewayError extends Error {
  override readonly name = 'GatewayError'
  readonly code:
    | 'COMMAND_MISSING'
    | 'COMMAND_FAILED'
    | 'TIMEOUT'
    | 'NO_ADDRESS'
    | 'FAILED'
    | 'STOPPED'

  constructor(code: GatewayError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** What whoever waits for a gateway that stops is told. */
export function stopped(): GatewayError {
  return new GatewayError('STOPPED', 'the agent is stopping')
}

/** Any fault as one of the gateway, with the first one as its cause. */
export function asGatewayError(error: unknown): GatewayError {
  if (error instanceof GatewayError) return error
  const message = errorMessage(error)
  const what = error instanceof LinkError ? 'an uplink cannot be made' : 'the gateway failed'
  return new GatewayError('FAILED', `${what}: ${message}`, { cause: error })
}
