/** The options of a network policy, on an endpoint or as the defaults of a network. */
import { policyOptionNames, readBoolean } from '../../../names/option-names.ts'
import { type Direction, EntryError } from '../../../topology/policy/entry.ts'
import { type Policy, parseList } from '../../../topology/policy/list.ts'
import { DriverError } from '../../error.ts'

/** Parses an option that is true or false. @throws DriverError code `INVALID_OPTION` */
export function readFlag(
  options: Readonly<Record<string, unknown>>,
  key: string,
): boolean | undefined {
  if (options[key] === undefined) return undefined
  const value = readBoolean(String(options[key]))
  if (value !== undefined) return value
  throw new DriverError('INVALID_OPTION', `midonet: ${key} must be true or false`)
}

/** Parses the policy options. Missing options stay undefined. @throws DriverError code `INVALID_OPTION` */
export function readPolicy(options: Readonly<Record<string, unknown>>): Policy {
  const observes = readFlag(options, policyOptionNames.observe)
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
