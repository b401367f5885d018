/**
 * `midonet network create` and `attach`. They create the Docker network of a multi-host network on this host, with
 * the flags that Docker must know. The driver validates the result (driver/model/network/attach.ts).
 */

import { basename } from 'node:path'
import type { Command } from 'commander'
import { escapeControls } from '../../text/escape.ts'
import {
  addressOf,
  blockCovers,
  formatAddress,
  formatBlock,
  parseBlock,
} from '../../topology/cidr.ts'
import type { Network } from '../../topology/model.ts'
import {
  type NamedObjects,
  networkNameKey,
  networksNamed,
  subnetsOf,
} from '../../topology/named-network.ts'
import { errorMessage } from '../../values/error.ts'
import { fieldsOf } from '../../values/fields.ts'
import { requestJson } from '../json-request.ts'
import { printJson, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { addListCommands } from './object-commands.ts'

/** Docker waits for the driver, which waits for a slow store. */
const timeoutMs = 120_000

interface Options {
  readonly subnet?: readonly string[]
  readonly ipRange?: readonly string[]
  readonly ipv6?: boolean
  readonly internal?: boolean
  readonly opt?: readonly string[]
  readonly json?: boolean
}

/** The fields of Docker's description of a network that are used here. */
interface DockerNetwork {
  readonly Id: string
  readonly Name: string
  readonly IPAM: { readonly Driver: string }
}

/** Adds the commands to `midonet`. */
export function addNetworkCommands(program: Command): void {
  const network = program
    .command('network')
    .description('List networks, and create those that span hosts')
  addListCommands(network, 'network')
  const collect = (value: string, before: readonly string[] = []) => [...before, value]
  const define = (name: string, description: string) =>
    network
      .command(name)
      .description(description)
      .argument('<name>', 'The name of the network in the cluster and in Docker')
      .option('-o, --opt <key=value>', 'Set a driver option (repeatable)', collect)
      .option('--json', 'Print JSON')
  define('create', 'Create a multi-host network, or attach this host to it if it exists')
    .option('--subnet <cidr>', 'Use this subnet instead of a free one (repeatable)', collect)
    .option(
      '--ip-range <cidr>',
      'Allocate addresses only from this part of a subnet (repeatable)',
      collect,
    )
    .option('--ipv6', 'Enable IPv6')
    .option('--internal', 'Disable external connectivity')
    .action((name: string, options: Options) => ensureNetwork(name, options, true))
  define('attach', 'Attach this host to an existing multi-host network').action(
    (name: string, options: Options) => ensureNetwork(name, options, false),
  )
  network
    .command('rm')
    .description('Remove a network from this host; other hosts stay attached')
    .argument('<name>', 'The name of the Docker network')
    .action(removeNetwork)
}

async function removeNetwork(name: string): Promise<void> {
  const { dockerSocket } = (await import('../../core/settings.js')).readSettings(process.env)
  const listed = (await docker(dockerSocket, '/networks')) as DockerNetwork[]
  const id = listed.find(({ Name }) => Name === name)?.Id
  if (
    id === undefined ||
    (await withAgent({}, (client) => client.find('network', id))) === undefined
  )
    throw new CommandError(
      `this host has no MidoNet network named ${name}; midonet network ls lists them`,
    )
  await docker(dockerSocket, `/networks/${id}`, 'DELETE')
  console.log(escapeControls(`Removed network ${name} from this host`))
}

async function ensureNetwork(name: string, options: Options, mayCreate: boolean): Promise<void> {
  const { readSettings } = await import('../../core/settings.js')
  const { dockerSocket, pluginSocket } = readSettings(process.env)
  const driver = basename(pluginSocket, '.sock')
  const members = networksNamed(await readSources(), name)
  if (members.length === 0 && !mayCreate)
    throw new CommandError(
      `the cluster has no network named ${name}; create it with: midonet network create ${name}`,
    )
  const listed = (await docker(dockerSocket, '/networks')) as DockerNetwork[]
  // Compose gives the Docker network another name, and a host can be attached only once.
  const isMember = ({ Id, IPAM }: DockerNetwork) =>
    IPAM.Driver.includes(driver) && members.some(({ id, swarm }) => id === Id && swarm !== true)
  const existing = listed.find(({ Name }) => Name === name) ?? listed.find(isMember)
  if (existing !== undefined) checkExisting(name, existing, members, options, driver)
  const body = requestOf(name, options, driver, members[0])
  if (options.ipRange !== undefined && members.length > 0) await checkRanges(name, body.IPAM.Config)
  const { Id: id } =
    existing ?? ((await docker(dockerSocket, '/networks/create', body)) as DockerNetwork)
  const [stored] = await withAgent({}, (client) => client.objects('network', { id }))
  const subnets = stored ? subnetsOf(stored).map(({ subnet }) => subnet) : []
  const state = existing ? 'unchanged' : members.length === 0 ? 'created' : 'attached'
  const verbs = { unchanged: 'Already attached to', created: 'Created', attached: 'Attached to' }
  const dockerName = existing?.Name ?? name
  const alias =
    dockerName === name ? '' : ` as Docker network ${dockerName}; use --network ${dockerName}`
  if (options.json === true) printJson({ name, dockerName, id, subnets, state })
  else
    console.log(escapeControls(`${verbs[state]} network ${name} (${subnets.join(', ')})${alias}`))
}

function readSources(): Promise<NamedObjects> {
  return withAgent({}, async (client) => {
    const [networks, bridges, names] = await Promise.all([
      client.objects('network'),
      client.objects('bridge'),
      client.objects('dockerName'),
    ])
    return { networks, bridges, names }
  })
}

/** A repeated command succeeds only if the network has what it asks for. */
function checkExisting(
  name: string,
  { Id, Name, IPAM }: DockerNetwork,
  members: readonly Network[],
  { subnet = [], ipv6, internal, opt }: Options,
  driver: string,
): void {
  const own = members.find(({ id }) => id === Id)
  const isSame =
    own !== undefined &&
    IPAM.Driver.includes(driver) &&
    subnet.every((cidr) => subnetsOf(own).some((stored) => stored.subnet === cidr)) &&
    (ipv6 !== true || own.subnets6.length > 0) &&
    (internal !== true || own.internal) &&
    Object.entries(readOptions(opt)).every(([key, value]) => own.options[key] === value)
  if (isSame) return
  if (Name !== name)
    throw new CommandError(
      `this host is already attached to network ${name} as Docker network ${Name}, with other settings; ` +
        `omit the options, or remove it with: docker network rm ${Name}`,
    )
  throw new CommandError(
    `Docker on this host already has a different network named ${Name}; ` +
      `choose another name, or remove it with: docker network rm ${Name}`,
  )
}

function requestOf(name: string, options: Options, driver: string, member: Network | undefined) {
  const known = member === undefined ? [] : subnetsOf(member)
  const subnets = options.subnet ?? []
  const isIpv6 = (subnet: string) => subnet.includes(':')
  // A family for which the user gives no subnet gets those of the existing network.
  const inherited = known.filter((cidr) => !subnets.some((s) => isIpv6(s) === isIpv6(cidr.subnet)))
  const all = [...subnets, ...inherited.map(({ subnet }) => subnet)]
  const ranges = readRanges(options.ipRange, all)
  const Config = all.map((Subnet) => {
    const IPRange = ranges.get(Subnet)
    const stored = known.find((range) => range.subnet === Subnet)?.gateway
    // Docker would take the gateway from the range.
    const Gateway = stored ? addressOf(stored) : IPRange && firstHostOf(Subnet)
    return { Subnet, ...(IPRange && { IPRange }), ...(Gateway && { Gateway }) }
  })
  return {
    Name: name,
    CheckDuplicate: true,
    Driver: driver,
    Internal: options.internal === true || member?.internal === true,
    ...(member?.subnets.length === 0 && { EnableIPv4: false }),
    EnableIPv6: options.ipv6 === true || Config.some(({ Subnet }) => isIpv6(Subnet)),
    IPAM: { Driver: driver, Config, Options: { [networkNameKey]: name } },
    Options: readOptions(options.opt),
  }
}

/** Returns the ranges by the subnet that contains each. */
function readRanges(words: readonly string[] = [], subnets: readonly string[]) {
  const ranges = new Map<string, string>()
  for (const word of words) {
    const fail = (problem: string) => new CommandError(`--ip-range ${word} ${problem}`)
    const range = parseBlock(word)
    if (range === undefined) throw fail('is not a valid range; use a form such as 10.1.0.128/25')
    if (range.value !== range.first) throw fail(`has host bits; use ${formatBlock(range)}`)
    const subnet = subnets.find((text) => {
      const block = parseBlock(text)
      return block !== undefined && blockCovers(block, range)
    })
    if (subnets.length === 0) throw fail('needs a subnet; add a --subnet that contains it')
    if (subnet === undefined)
      throw fail(`is not within ${subnets.join(' or ')}; choose a range inside a subnet`)
    if (ranges.has(subnet)) throw fail(`is the second range of ${subnet}; give each subnet one`)
    ranges.set(subnet, formatBlock(range))
  }
  return ranges
}

function firstHostOf(subnet: string): string | undefined {
  const block = parseBlock(subnet)
  return block && formatAddress({ bits: block.bits, value: block.first + 1n })
}

/** All hosts of a network allocate from one range, which a host that attaches inherits. */
async function checkRanges(
  name: string,
  config: readonly { readonly Subnet: string; readonly IPRange?: string }[],
): Promise<void> {
  const pools = await withAgent({}, (client) => client.objects('pool'))
  for (const { Subnet, IPRange } of config) {
    const ranges = pools.flatMap(({ subnet, range }) =>
      subnet === Subnet ? (range ?? subnet) : [],
    )
    if (IPRange !== undefined && ranges.length > 0 && !ranges.includes(IPRange))
      throw new CommandError(
        `network ${name} allocates from ${ranges[0]}; omit --ip-range, or first remove the network on all hosts`,
      )
  }
}

function readOptions(words: readonly string[] = []): Readonly<Record<string, string>> {
  return Object.fromEntries(
    words.map((word) => {
      const at = word.indexOf('=')
      if (at > 0) return [word.slice(0, at), word.slice(at + 1)]
      throw new CommandError(`--opt ${word} has no value; use KEY=VALUE`)
    }),
  )
}

async function docker(
  socketPath: string,
  path: string,
  body?: object | 'DELETE',
): Promise<unknown> {
  const { status, value } = await requestJson({
    socketPath,
    path,
    timeoutMs,
    ...(body === 'DELETE' ? { method: body } : body && { body }),
  }).catch((error) => {
    const what = `Docker is not responding at ${socketPath}: ${errorMessage(error)}`
    throw new CommandError(`${what}; start Docker, or set MIDONET_DOCKER_SOCKET`)
  })
  if (status < 300) return value
  // Docker prefixes the driver's message with the name of its call.
  throw new CommandError(String(fieldsOf(value).message).replace(/^.*?\bmidonet: /, ''))
}
