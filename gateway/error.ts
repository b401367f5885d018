/** The errors of the gateway. */
import { LinkError } from '../datapath/link.ts'
import { errorMessage } from '../values/error.ts'

/** A failure to set up or maintain egress or published ports. The message includes the remedy. */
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

/** Returns the error for callers that are still waiting when the gateway stops. */
export function stopped(): GatewayError {
  return new GatewayError('STOPPED', 'the agent is stopping')
}

/** Converts any error to a `GatewayError`, with the original error as its cause. */
export function asGatewayError(error: unknown): GatewayError {
  if (error instanceof GatewayError) return error
  const message = errorMessage(error)
  const what = error instanceof LinkError ? 'cannot create an uplink' : 'the gateway failed'
  return new GatewayError('FAILED', `${what}: ${message}`, { cause: error })
}
