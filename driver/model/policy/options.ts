/** The options of a network policy, on an endpoint or as the defaults of a network. */
import { policyOptionNames } from '../../../text/option-names.ts'
import { type Direction, EntryError } from '../../../topology/policy/entry.ts'
import { type Policy, parseList } from '../../../topology/policy/list.ts'
import { DriverError } from '../../error.ts'
import { readBoolean } from '../options/docker-option.ts'

/** Parses the policy options. Missing options stay undefined. @throws DriverError code `INVALID_OPTION` */
export function readPolicy(options: Readonly<Record<string, unknown>>): Policy {
  const observe = options[policyOptionNames.observe]
  const observes = observe === undefined ? undefined : readBoolean(String(observe))
  if (observe !== undefined && observes === undefined)
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: ${policyOptionNames.observe} must be true or false`,
    )
  return { ingress: readList(options, 'ingress'), egress: readList(options, 'egress'), observes }
}

function readList(options: Readonly<Record<string, unknown>>, direction: Direction) {
  const key = policyOptionNames[direction]
  const text = options[key]
  if (text === undefined) return undefined
  if (typeof text !== 'string')
    throw new DriverError('INVALID_OPTION', `midonet: option ${key} must be a string`)
  try {
    return parseList(text, direction)
  } catch (error) {
    if (!(error instanceof EntryError)) throw error
    throw new DriverError('INVALID_OPTION', `midonet: ${key}: ${error.message}`)
  }
}
