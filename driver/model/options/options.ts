/** The `-o` options of a network and the `--driver-opt` options of an endpoint. */

import {
  containerOptionNames,
  policyOptionNames,
  requirePolicyKey,
} from '../../../names/option-names.ts'
import {
  blockOf,
  canonicalAddress,
  formatBlock,
  parseAddress,
  parseBlock,
} from '../../../topology/cidr.ts'
import { networkNameKey } from '../../../topology/named-network.ts'
import type { Policy } from '../../../topology/policy/list.ts'
import { macSchema, nameSchema } from '../../../topology/schema/field.ts'
import { DriverError } from '../../error.ts'
import { type Rates, rateKeys, readRates } from '../endpoint/rate.ts'
import { readFlag, readPolicy } from '../policy/options.ts'
import {
  checkDockerEndpointOptions,
  checkDockerOptions,
  dockerKeys,
  isMtu,
  mtuRange,
  unknownOption,
} from './docker-option.ts'

/** The parsed options of a network. */
export interface NetworkOptions {
  /** The name of the network's router. It is created if it does not exist. */
  readonly router: string | undefined
  /** The name of the upstream router for the network's router. It is created if it does not exist. */
  readonly provider: string | undefined
  /** The name or id of the bridge. It is created if it does not exist. */
  readonly bridge: string | undefined
  readonly mtu: number
  readonly gatewayMode: 'virtual' | 'docker'
  /** `--internal`: the network has no egress. */
  readonly internal: boolean
  /** The supported options as given, which are stored with the network. */
  readonly given: Readonly<Record<string, string>>
}

const prefix = 'org.midonet.'
const genericKey = 'com.docker.network.generic'
const dnsServersKey = 'com.docker.network.endpoint.dnsservers'
const internalKey = 'com.docker.network.internal'

const networkKeys = [
  ...['router', 'bridge', 'mtu', 'gateway', 'provider'].map((key) => prefix + key),
  networkNameKey,
  requirePolicyKey,
  ...Object.values(rateKeys),
  ...Object.values(policyOptionNames),
]
/** The name of the endpoint option and container label that assigns security groups. */
export const groupsKey = containerOptionNames.securityGroups
const endpointKeys: readonly string[] = [
  groupsKey,
  containerOptionNames.allowedAddresses,
  ...Object.values(rateKeys),
  ...Object.values(policyOptionNames),
]
const poolKeys = [`${prefix}space`, networkNameKey]

/** Limits and defaults of option values. */
export const limits = {
  mtuDefault: 1500,
  groupsMax: 16,
  allowedAddressesMax: 64,
} as const

/** Parses the options of CreateNetwork. @throws DriverError codes `UNKNOWN_OPTION`, `INVALID_OPTION` */
export function readNetworkOptions(options: Readonly<Record<string, unknown>>): NetworkOptions {
  const values = { ...userOptionsOf(options), ...options }
  rejectUnknown(values, networkKeys)
  // Swarm stores a network only with its first task, but an invalid list or rate must fail its creation.
  readPolicy(values)
  readFlag(values, requirePolicyKey)
  const given: Record<string, string> = {}
  for (const key of [...networkKeys, ...Object.values(dockerKeys)]) {
    const value = values[key]
    if (value !== undefined) given[key] = readText(key, value)
  }
  readRates(given)
  const mtuKey = given[`${prefix}mtu`] === undefined ? dockerKeys.mtu : `${prefix}mtu`
  return {
    router: readName(given, `${prefix}router`),
    provider: readProvider(given),
    bridge: [readBridge(given), readName(given, networkNameKey)].find(
      (value) => value !== undefined,
    ),
    mtu: readMtu(mtuKey, given[mtuKey]),
    gatewayMode: readGatewayMode(given[`${prefix}gateway`]),
    internal: options[internalKey] === true,
    given,
  }
}

/**
 * Validates the user's options that lack MidoNet's prefix. This applies only to new networks, so that an
 * existing network keeps working with its original options.
 * @throws DriverError codes `UNKNOWN_OPTION`, `INVALID_OPTION`
 */
export function checkUserOptions(
  options: Readonly<Record<string, unknown>>,
  network: Pick<NetworkOptions, 'internal' | 'gatewayMode'>,
): void {
  checkDockerOptions(userOptionsOf(options), network, networkKeys)
}

/** Returns the options of CreateNetwork that the user gave with `-o`. */
export function userOptionsOf(
  options: Readonly<Record<string, unknown>>,
): Readonly<Record<string, unknown>> {
  const generic = options[genericKey]
  return isRecord(generic) ? generic : {}
}

/** The parsed options of an endpoint. */
export interface EndpointOptions {
  /** The group names in the given order, without duplicates. */
  readonly securityGroups: readonly string[]
  readonly allowedAddresses: readonly string[] | undefined
  readonly rates: Rates
  readonly policy: Policy
}

/** Parses the options of CreateEndpoint. @throws DriverError codes `UNKNOWN_OPTION`, `INVALID_OPTION` */
export function readEndpointOptions(options: Readonly<Record<string, unknown>>): EndpointOptions {
  rejectUnknown(options, endpointKeys)
  checkDockerEndpointOptions(options, endpointKeys)
  const groups = options[groupsKey]
  const allowed = options[containerOptionNames.allowedAddresses]
  return {
    securityGroups: groups === undefined ? [] : readGroups(readText(groupsKey, groups)),
    allowedAddresses:
      allowed === undefined
        ? undefined
        : readAllowedAddresses(
            containerOptionNames.allowedAddresses,
            readText(containerOptionNames.allowedAddresses, allowed),
          ),
    rates: readRates(options),
    policy: readPolicy(options),
  }
}

/** Returns the DNS servers in the options of CreateEndpoint: the container's own, or else those of dockerd. */
export function readDnsServers(options: Readonly<Record<string, unknown>>): readonly string[] {
  return [options[dnsServersKey]]
    .flat()
    .flatMap((server) => (typeof server === 'string' ? canonicalAddress(server) : []))
}

/** Parses a list of allowed addresses into canonical form. @throws DriverError code `INVALID_OPTION` */
export function readAllowedAddresses(key: string, text: string): readonly string[] {
  const reject = (problem: string): never => {
    const example = 'example: 10.1.0.50+10.8.0.0/24+00:00:5e:00:01:33, or any'
    throw new DriverError('INVALID_OPTION', `midonet: ${key}: ${problem}; ${example}`)
  }
  const entries = text.split(/[,+]/).map((typed) => {
    const entry = typed.trim().toLowerCase()
    if (entry === 'any' || macSchema.safeParse(entry).success) return entry
    const address = parseAddress(entry)
    const block = address ? blockOf(address.bits, address.value, address.bits) : parseBlock(entry)
    const shown = JSON.stringify(typed.slice(0, 60))
    return block
      ? formatBlock(block)
      : reject(`${shown} is not an address, network or unicast MAC address`)
  })
  const max = limits.allowedAddressesMax
  return entries.length <= max
    ? [...new Set(entries)]
    : reject(`at most ${max} entries are allowed`)
}

/**
 * Parses group names that are separated by commas or by `+`, which needs no quoting in `--network name=…,…`.
 * @throws DriverError code `INVALID_OPTION`
 */
export function readGroups(text: string): readonly string[] {
  const names = new Set(text.split(/[,+]/).map((name) => name.trim()))
  // The length limit leaves room for the `-out` suffix of the egress chain.
  const isName = (name: string) => nameSchema.safeParse(name).success && name.length <= 59
  if (names.size <= limits.groupsMax && [...names].every(isName)) return [...names]
  const want = `1 to ${limits.groupsMax} names of 1 to 59 letters, digits, spaces or _ . -`
  throw new DriverError(
    'INVALID_OPTION',
    `midonet: invalid group names in ${groupsKey}; use ${want}, such as web,db or web+db`,
  )
}

/**
 * Returns the address space of a pool. `--ipam-opt org.midonet.space=NAME` selects a separate space, whose
 * subnets may overlap those of other spaces.
 * @throws DriverError codes `UNKNOWN_OPTION`, `INVALID_OPTION`
 */
export function readSpace(space: string, options: Readonly<Record<string, unknown>>): string {
  rejectUnknown(options, poolKeys)
  const key = `${prefix}space`
  const value = options[key]
  if (value === undefined) return space
  const name = readText(key, value)
  if (/^[0-9A-Za-z][0-9A-Za-z._-]{0,30}$/.test(name)) return `${space}.${name}`
  throw new DriverError(
    'INVALID_OPTION',
    `midonet: ${key} must be 1 to 31 letters, digits or . _ -`,
  )
}

/** Returns the name in `--ipam-opt org.midonet.network=NAME`. @throws DriverError */
export function readPoolName(options: Readonly<Record<string, unknown>>): string | undefined {
  // The short form would be ignored, and each host would get a separate network.
  if ('network' in options) throw unknownOption('network', poolKeys)
  const value = options[networkNameKey]
  if (value === undefined) return undefined
  return readName({ [networkNameKey]: readText(networkNameKey, value) }, networkNameKey)
}

/** Rejects unknown options that have MidoNet's prefix. */
function rejectUnknown(options: object, known: readonly string[]): void {
  for (const key of Object.keys(options))
    if (key.startsWith(prefix) && !known.includes(key)) throw unknownOption(key, known)
}

function readText(key: string, value: unknown): string {
  if (typeof value === 'string' && value.length <= 4096) return value
  throw new DriverError('INVALID_OPTION', `midonet: option ${key} must be a string`)
}

function readName(given: Readonly<Record<string, string>>, key: string): string | undefined {
  const value = given[key]
  if (value === undefined) return undefined
  const result = nameSchema.safeParse(value)
  if (result.success) return value
  throw new DriverError('INVALID_OPTION', `midonet: ${key} ${result.error.issues[0]?.message}`)
}

function readProvider(given: Readonly<Record<string, string>>): string | undefined {
  const name = readName(given, `${prefix}provider`)
  if (name === undefined || name !== given[`${prefix}router`]) return name
  const what = `midonet: ${prefix}provider and ${prefix}router are both ${name}`
  throw new DriverError('INVALID_OPTION', `${what}; the provider must be a different router`)
}

/** Reads the bridge option. It also accepts an id, which can be longer than a name. */
function readBridge(given: Readonly<Record<string, string>>): string | undefined {
  const value = given[`${prefix}bridge`]
  if (value !== undefined && /^[0-9A-Za-z._:-]{64,192}$/.test(value)) return value
  return readName(given, `${prefix}bridge`)
}

function readMtu(key: string, value: string | undefined): number {
  if (value === undefined) return limits.mtuDefault
  if (isMtu(value)) return Number(value)
  const range = `${mtuRange.min} to ${mtuRange.max}`
  throw new DriverError('INVALID_OPTION', `midonet: ${key} must be a number of bytes, ${range}`)
}

function readGatewayMode(value: string | undefined): 'virtual' | 'docker' {
  if (value === undefined || value === 'virtual' || value === 'docker') return value ?? 'virtual'
  throw new DriverError('INVALID_OPTION', `midonet: ${prefix}gateway must be virtual or docker`)
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
