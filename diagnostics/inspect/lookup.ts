/** Resolution of the name that `midonet inspect` is given. */
import { quote } from 'shlex'
import { ApiError } from '../../api/error.ts'
import type { InspectRequest } from '../../api/inspect.ts'
import type {
  BalancerSummary,
  ContainerSummary,
  GroupSummary,
  NetworkSummary,
} from '../../api/inspect-view.ts'
import { closest } from '../../text/typing.ts'
import { formatAddress, parseAddress } from '../../topology/cidr.ts'
import type { ClusterInventory } from './inventory.ts'

/** An object with the words that identify it. */
export type Candidate = {
  readonly name: string | undefined
  /** Addresses, and the names of the object's parts. */
  readonly aliases: readonly string[]
  readonly ids: readonly string[]
} & (
  | { readonly type: 'container'; readonly value: ContainerSummary }
  | { readonly type: 'network'; readonly value: NetworkSummary }
  | { readonly type: 'group'; readonly value: GroupSummary }
  | { readonly type: 'balancer'; readonly value: BalancerSummary }
)

const nouns = {
  container: 'container',
  network: 'network',
  group: 'security group',
  balancer: 'load balancer',
} as const

/** Shorter words are never taken for the prefix of an id. */
export const idPrefixMin = 4
/** The number of matches that the error for an ambiguous name lists. */
const listedMax = 10

function candidatesOf({ containers, networks, groups, balancers }: ClusterInventory): Candidate[] {
  return [
    ...containers.map(
      (value): Candidate => ({
        type: 'container',
        value,
        name: value.name,
        aliases: value.endpoints.flatMap(({ addresses }) => addresses),
        // CNI identifies a container only by its id, which then serves as its name.
        ids: [...value.endpoints.map(({ id }) => id), ...(/^[0-9a-f]{64}$/.exec(value.name) ?? [])],
      }),
    ),
    ...networks.map(
      (value): Candidate => ({
        type: 'network',
        value,
        name: value.name,
        aliases: [...value.subnets, ...value.gateways],
        ids: [value.id],
      }),
    ),
    ...groups.map(
      (value): Candidate => ({
        type: 'group',
        value,
        name: value.name,
        aliases: value.outbound ? [value.outbound.name] : [],
        ids: [value.inbound.id],
      }),
    ),
    ...balancers.map(
      (value): Candidate => ({
        type: 'balancer',
        value,
        name: value.name,
        aliases: value.pools.flatMap(({ name, names, vips }) => [
          name,
          ...names,
          ...vips.flatMap((vip) => [vip.address, vip.name ?? vip.address]),
        ]),
        ids: [value.id],
      }),
    ),
  ]
}

/** Returns the names of all objects, and of the pools of load balancers. */
export function namesOf(inventory: ClusterInventory): readonly string[] {
  const pools = inventory.balancers.flatMap(({ pools }) => pools.map(({ name }) => name))
  return [...new Set([...candidatesOf(inventory).flatMap(({ name }) => name ?? []), ...pools])]
}

/**
 * Finds an object by its name, else by an alias, else by an id prefix. As in `docker inspect`, a container
 * takes precedence over other objects, and so does a local container over remote ones.
 * @returns undefined if nothing matches
 * @throws ApiError code `CONFLICT` if the name is ambiguous
 */
export function lookUp(inventory: ClusterInventory, request: InspectRequest) {
  const { name } = request
  const address = parseAddress(name)
  const alias = address === undefined ? name : formatAddress(address)
  const candidates = candidatesOf(inventory).filter((candidate) => fits(candidate, request))
  const named = candidates.filter((candidate) => candidate.name === name)
  const matches = [
    named,
    candidates.filter(({ aliases }) => aliases.includes(alias)),
    candidates.filter(({ ids }) =>
      ids.some((id) => id === name || (name.length >= idPrefixMin && id.startsWith(name))),
    ),
  ].find(({ length }) => length > 0)
  if (matches === undefined) return undefined
  const containers = named.filter((subject) => subject.type === 'container')
  const local = containers.filter(({ value }) => value.host === inventory.host)
  // A service has a pool on each of its networks, and their load balancers also have those of other services.
  const poolsOf = (match: Candidate) =>
    match.type === 'balancer' && match.name !== name
      ? match.value.pools.filter((pool) => pool.isGenerated && pool.names.includes(name))
      : []
  const [first, second] = matches
  if (first?.type === 'balancer' && matches.every((match) => poolsOf(match).length > 0)) {
    const value = { ...first.value, ...(second && { name, router: undefined }) }
    return { found: { ...first, value: { ...value, pools: matches.flatMap(poolsOf) } }, notes: [] }
  }
  const unambiguous = [matches, containers, local].find(({ length }) => length === 1)
  const found = unambiguous?.[0]
  const choice = (candidate: Candidate) =>
    `${describe(candidate)}: midonet inspect ${argumentsFor(candidate, name, matches)}`
  const list = (all: readonly Candidate[]) => [
    ...all.slice(0, listedMax).map(choice),
    ...(all.length > listedMax ? [`${all.length - listedMax} more`] : []),
  ]
  if (found === undefined)
    throw new ApiError(
      'CONFLICT',
      `${name} is ambiguous; choose one of:\n  ${list(matches).join('\n  ')}`,
    )
  return { found, notes: list(matches.filter((match) => match !== found)) }
}

/** Returns the error for a name that matches nothing. */
export function unknownName(inventory: ClusterInventory, request: InspectRequest): ApiError {
  const { name, type, host } = request
  const all = candidatesOf(inventory)
  const other = all.find((subject) => subject.name === name)
  const similar = closest(
    name,
    all.flatMap((subject) => (fits(subject, request) && subject.name) || []),
  )
  const routed = inventory.networks.filter(({ routers }) =>
    routers.some((router) => router.name === name),
  )
  const hint = other
    ? `there is a ${describe(other)}`
    : routed.length > 0
      ? `it is the router of ${routed
          .map((network) => `network ${network.name}`)
          .slice(0, listedMax)
          .join(', ')}`
      : similar
        ? `did you mean ${similar}?`
        : 'midonet ps --all lists the running containers'
  const what =
    host !== undefined
      ? `container on host ${host}`
      : type === undefined
        ? 'container, network, security group or load balancer'
        : nouns[type]
  return new ApiError('NOT_FOUND', `no ${what} is named ${name}; ${hint}`)
}

function fits(candidate: Candidate, { type, host }: InspectRequest): boolean {
  const isOnHost =
    host === undefined || (candidate.type === 'container' && candidate.value.host === host)
  return isOnHost && (type ?? candidate.type) === candidate.type
}

function describe(candidate: Candidate): string {
  const where = candidate.type === 'container' ? ` on host ${candidate.value.host}` : ''
  return `${nouns[candidate.type]} ${candidate.name ?? candidate.ids[0]}${where}`
}

/** Returns the arguments that select one of several matches. */
function argumentsFor(candidate: Candidate, name: string, matches: readonly Candidate[]): string {
  const isUnique = (request: InspectRequest) =>
    matches.filter((other) => fits(other, request)).length === 1
  const word = quote(name)
  if (isUnique({ name, type: candidate.type })) return `--type ${candidate.type} ${word}`
  if (candidate.type === 'container' && isUnique({ name, host: candidate.value.host }))
    return `--host ${candidate.value.host} ${word}`
  return `--type ${candidate.type} ${candidate.ids[0]}`
}
