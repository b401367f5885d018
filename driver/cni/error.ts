/** CNI errors. Codes below 100 come from the specification, and the others are specific to MidoNet. */

import { LinkError } from '../../datapath/link.ts'
import { StoreError, TopologyError } from '../../topology/error.ts'
import { errorMessage } from '../../values/error.ts'
import { DriverError } from '../error.ts'

/** Error codes from section "Error" of CNI specification 1.1. Codes from 101 are specific to MidoNet. */
export const cniCodes = {
  unsupportedField: 2,
  unknownContainer: 3,
  invalidEnvironment: 4,
  invalidConfig: 7,
  tryAgain: 11,
  unavailable: 50,
  exists: 101,
  differs: 102,
  conflict: 103,
  failed: 199,
} as const

/** A failed CNI call. `number` is the error code that the runtime receives. */
export class CniError extends Error {
  override readonly name = 'CniError'
  readonly code: keyof typeof cniCodes

  constructor(code: keyof typeof cniCodes, message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }

  get number(): number {
    return cniCodes[this.code]
  }
}

/** An error in the format of the CNI specification. */
export interface CniErrorResponse {
  readonly code: number
  readonly msg: string
}

/** Converts any error to a CNI error code (specification, section 5) and a message. */
export function describeCniError(error: unknown): CniErrorResponse {
  const msg = errorMessage(error)
  return { code: error instanceof CniError ? error.number : cniCodes[codeOf(error)], msg }
}

function codeOf(error: unknown): keyof typeof cniCodes {
  if (error instanceof StoreError) return 'tryAgain'
  if (error instanceof TopologyError)
    return error.code === 'CONFLICT' ? 'conflict' : 'invalidConfig'
  if (error instanceof LinkError) return 'failed'
  if (!(error instanceof DriverError)) return 'failed'
  switch (error.code) {
    case 'TIMEOUT':
    case 'BUSY':
    case 'NOT_READY':
      return 'tryAgain'
    case 'CONFLICT':
    case 'OVERLAP':
    case 'PORT_IN_USE':
      return 'conflict'
    default:
      return 'invalidConfig'
  }
}
