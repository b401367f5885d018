/** The netavark plugin API 1.0. Each command is translated to a CNI call, which the agent validates and performs. */

import {
  containerOptionNames,
  networkOptionNames,
  policyOptionNames,
  readBoolean,
  requirePolicyKey,
} from '../../names/option-names.ts'
import { podmanDomain } from '../../names/podman.ts'
import { formatIp, networkOf, parseCidr } from '../../packet/address.ts'
import { formatCidr6, networkOf6, parseCidr6 } from '../../packet/address6.ts'
import { errorMessage } from '../../values/error.ts'
import { callAgent, openNetns } from './agent.ts'
import { CniCommandError, codes } from './error.ts'
import { type Environment, parseInput, readInput } from './input.ts'
import { readContainer } from './podman/container.ts'
import { findPodman } from './podman/process.ts'
import { isRecord, newest, readResult } from './result.ts'

type Values = Readonly<Record<string, unknown>>

const portsMax = 4096
/** Option names by CNI configuration key. On a network, a container's option is the default of all containers. */
type OptionNames = Readonly<Record<string, string>>
const ownOptionNames: OptionNames = { ...containerOptionNames, ...policyOptionNames }
const allOptionNames: OptionNames = {
  ...networkOptionNames,
  ...ownOptionNames,
  requirePolicy: requirePolicyKey,
}
/** The words that a Podman user knows for the fields that the agent names in its errors. */
const fieldNames = new Map([
  ...Object.entries(allOptionNames),
  ['names', 'container name or alias'],
])

/** The exit status of a command, the object to print, and a line for the user. */
export interface NetavarkOutcome {
  readonly status: number
  readonly reply: object | undefined
  readonly warning?: string
}

const oldNetavark =
  "midonet: netavark before 1.14 does not pass a container's own options, so only the lists and groups of its " +
  'network apply; upgrade netavark'

const oldDatabase =
  'midonet: Podman has no SQLite database, so the labels of the container do not apply, and its other networks are ' +
  'not checked; use --network NETWORK:OPTION=VALUE, or move Podman from Bolt to SQLite'

/** Runs one command. */
export async function runNetavark(
  [command, netns = '']: readonly string[],
  env: Environment,
  input: AsyncIterable<Buffer | string>,
  version: string,
): Promise<NetavarkOutcome> {
  try {
    if (command === 'info') return { status: 0, reply: { version, api_version: '1.0.0' } }
    if (command !== 'create' && command !== 'setup' && command !== 'teardown')
      throw invalid('the command must be info, create, setup or teardown')
    const given = parseInput(await readInput(input))
    if (command === 'create') return { status: 0, reply: await create(given, env) }
    if (command === 'setup') return await setup(given, netns, env)
    await send({ command: 'DEL', ...attachmentOf(given), config: {}, holdsPorts: true }, env)
    return { status: 0, reply: undefined }
  } catch (error) {
    return { status: 1, reply: { error: inPodmanTerms(errorMessage(error)) } }
  }
}

function inPodmanTerms(message: string): string {
  return message.replace(/^(\w+)(\.\d+)?(?=: )/, (all, key) => fieldNames.get(key) ?? all)
}

function send(body: object, env: Environment): Promise<Values> {
  return callAgent(body, { version: newest, name: 'netavark', values: {} }, env)
}

/** Validates a network, which Podman then stores. */
async function create(network: Values, env: Environment): Promise<object> {
  requiresPolicy(network)
  await send(
    { command: 'STATUS', network: network.name, config: configOf(network), checksGroups: true },
    env,
  )
  return { ...network, subnets: listOf(network.subnets).map(withGateway) }
}

/** The router has the first address. Podman would allocate it on an internal network without DNS. */
function withGateway(range: Values): Values {
  if (range.gateway) return range
  const ipv4 = parseCidr(String(range.subnet))
  const ipv6 = parseCidr6(String(range.subnet))
  if (ipv6 !== undefined)
    return {
      ...range,
      gateway: formatCidr6({ ...ipv6, address: networkOf6(ipv6) + 1n }).split('/')[0],
    }
  if (ipv4 === undefined || ipv4.prefixLength > 30) return range
  return { ...range, gateway: formatIp(networkOf(ipv4) + 1) }
}

async function setup(given: Values, netns: string, env: Environment): Promise<NetavarkOutcome> {
  const network = recordOf(given.network)
  const own = recordOf(given.network_options)
  const id = String(given.container_id)
  // The steps of a build have other ids, and are in no database.
  const isStored = /^[0-9a-f]{64}$/.test(id)
  const caller = isStored ? findPodman() : undefined
  const container = caller && (await readContainer(caller, id, network, env))
  const stored = container?.networks.find(({ name }) => name === network.name)
  const options = readOptions(stored?.options ?? own.options, ownOptionNames)
  if (container !== undefined) {
    const podman = { ...container, name: given.container_name }
    return { status: 0, reply: await attach(given, { netns, options, podman }, env) }
  }
  if (requiresPolicy(network) && !('ingress' in options || 'egress' in options))
    throw invalid(
      `the network has ${requirePolicyKey}=true, but the container has no list of its own, and its labels are ` +
        `unknown; use --network NETWORK:${policyOptionNames.egress}=LIST, which needs netavark 1.14`,
    )
  const reply = await attach(given, { netns, options }, env)
  // Later versions of netavark always send the key.
  const warnings = [...(isStored ? [oldDatabase] : []), ...('options' in own ? [] : [oldNetavark])]
  return { status: 0, reply, ...(warnings.length > 0 && { warning: warnings.join('\n') }) }
}

async function attach(
  given: Values,
  { netns, options, podman }: { netns: string; options: Values; podman?: object },
  env: Environment,
): Promise<object> {
  const own = recordOf(given.network_options)
  const config = {
    ...configOf(recordOf(given.network)),
    ...options,
    runtimeConfig: { ips: own.static_ips, mac: own.static_mac, portMappings: portsOf(given) },
  }
  const names = [...new Set([given.container_name, ...itemsOf(own.aliases)])]
  const hasDns = flagOf(recordOf(given.network).dns_enabled)
  const request = {
    ...attachmentOf(given),
    config,
    ...(hasDns ? { names } : { peerNames: names }),
    netns: openNetns(netns),
    podman,
    holdsPorts: true,
  }
  const result = readResult((await send({ command: 'ADD', ...request }, env)).result)
  if (result === undefined) throw invalid("the agent's response contains no result")
  const subnets = result.ips.map(({ address, gateway }) => ({ ipnet: address, gateway }))
  const link = { mac_address: result.interfaces[1]?.mac, subnets }
  return {
    interfaces: { [String(own.interface_name)]: link },
    ...(hasDns && { dns_search_domains: [podmanDomain] }),
    // A DNS server in the reply replaces those of `podman run --dns`, so only a policy has one.
    ...(result.dns && { dns_server_ips: result.dns.nameservers }),
  }
}

/** Without the database, the agent receives a container's lists only merged with the defaults of its network. */
function requiresPolicy(network: Values): boolean {
  const { requirePolicy = 'false' } = readOptions(network.options, allOptionNames)
  const value = readBoolean(String(requirePolicy))
  if (value === undefined) throw invalid(`${requirePolicyKey} must be true or false`)
  return value
}

function attachmentOf({ network, container_id, network_options }: Values) {
  const ifname = recordOf(network_options).interface_name
  return { network: recordOf(network).name, container: container_id, ifname }
}

function configOf(network: Values): Values {
  const unsupported = {
    '--interface-name': Boolean(network.network_interface),
    '--dns': itemsOf(network.network_dns_servers).length > 0,
    '--route': listOf(network.routes).length > 0,
    '--ipam-driver': (recordOf(network.ipam_options).driver || 'host-local') !== 'host-local',
  }
  for (const [flag, isGiven] of Object.entries(unsupported))
    if (isGiven) throw invalid(`${flag} is not supported on a midonet network; omit it`)
  const subnets = listOf(network.subnets)
  const ipv6 = subnets.filter(({ subnet }) => String(subnet).includes(':'))
  const ipv4 = subnets.filter((subnet) => !ipv6.includes(subnet))
  if (subnets.length === 0 || ipv4.length > 1 || ipv6.length > 1)
    throw invalid('the network needs one subnet per address family; pass --subnet once for each')
  if (flagOf(network.ipv6_enabled) && ipv6.length === 0)
    throw invalid('--ipv6 needs an IPv6 subnet; add one with --subnet')
  const { requirePolicy: _, ...options } = readOptions(network.options, allOptionNames)
  return {
    ...options,
    subnet: ipv4[0]?.subnet,
    gateway: ipv4[0]?.gateway ?? undefined,
    subnet6: ipv6[0]?.subnet,
    gateway6: ipv6[0]?.gateway ?? undefined,
    internal: flagOf(network.internal),
  }
}

function readOptions(options: unknown, known: OptionNames): Values {
  const entries = Object.entries(recordOf(options)).map(([name, value]) => {
    const key = Object.keys(known).find((key) => known[key] === name)
    if (key === undefined)
      throw invalid(
        `option ${name.slice(0, 80)} is unknown; use ${Object.values(known).join(', ')}`,
      )
    if (typeof value !== 'string') throw malformed('a string')
    return [key, key === 'mtu' ? Number(value) : value]
  })
  return Object.fromEntries(entries)
}

/** Expands port ranges and protocol lists. */
function portsOf({ port_mappings }: Values): readonly object[] {
  const ports: object[] = []
  for (const mapping of listOf(port_mappings))
    for (const protocol of String(mapping.protocol ?? 'tcp').split(','))
      for (let at = 0; at < Math.max(1, portOf(mapping.range ?? 1)); at++) {
        if (ports.length === portsMax)
          throw invalid(`a container can publish at most ${portsMax} ports; publish fewer`)
        const hostPort = portOf(mapping.host_port) + at
        const containerPort = portOf(mapping.container_port) + at
        ports.push({ hostPort, containerPort, protocol, hostIP: mapping.host_ip })
      }
  return ports
}

/** Only null counts as absent. Ignoring malformed options would start a container without its security groups. */
function recordOf(value: unknown): Values {
  const given = value ?? {}
  if (isRecord(given)) return given
  throw malformed('an object')
}

function itemsOf(value: unknown): readonly unknown[] {
  const given = value ?? []
  if (Array.isArray(given)) return given
  throw malformed('a list')
}

function listOf(value: unknown): readonly Values[] {
  return itemsOf(value).map(recordOf)
}

function flagOf(value: unknown): boolean {
  const given = value ?? false
  if (typeof given === 'boolean') return given
  throw malformed('true or false')
}

function portOf(value: unknown): number {
  if (typeof value === 'number' && Number.isInteger(value) && value >= 0 && value <= 65_535)
    return value
  throw malformed('an integer from 0 to 65535')
}

function malformed(expected: string): CniCommandError {
  return invalid(`a field of the request must be ${expected}; use netavark plugin API 1.0`)
}

function invalid(message: string): CniCommandError {
  return new CniCommandError(codes.invalidConfig, message)
}
