/**
 * The members that follow a container or a service by its name. The user's member takes one container, and each further
 * replica gets a copy of it. Each host stores the changes of its own containers.
 */
import { hash } from 'node:crypto'
import { isIpv6, isWithin } from '../../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../../topology/endpoint.ts'
import type { Endpoint, Network, PoolMember } from '../../../topology/model.ts'
import { deviceMark } from '../../../topology/references.ts'
import { marked, referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { leavePool } from './label-pool.ts'
import { putChanged } from './service-pool.ts'

/** A running container of this host. */
export interface Candidate {
  readonly name: string
  /** Its service, unless its image may have forged the labels. */
  readonly service: { readonly name: string; readonly project?: string | undefined } | undefined
  readonly endpoints: readonly Endpoint[]
}

/** Gives a member and its copies the candidates that have its name. The other hosts' replicas stay as they are. */
export function followContainers(draft: Draft, id: string, candidates: readonly Candidate[]): void {
  for (const candidate of candidates) {
    const member = draft.get('poolMember', id)
    if (member === undefined) return
    const ids = candidate.endpoints.map((endpoint) => endpoint.id)
    const held = [member, ...copiesOf(draft, member)].find(({ endpoint = '' }) =>
      ids.includes(endpoint),
    )
    if (!isNamedBy(member, candidate, held === member)) {
      if (held !== undefined) leavePool(draft, held)
    } else if (held === undefined) add(draft, member, candidate)
    // A service of that name in another project must not join.
    else if (held === member && candidate.name !== member.container && candidate.service?.project)
      putChanged(draft, 'poolMember', { ...member, project: candidate.service.project })
  }
}

/** Gives the copies of a member its settings, or deletes them if it no longer follows a name. */
export function renewCopy(draft: Draft, copy: PoolMember): void {
  const member = draft.get('poolMember', copy.copyOf)
  if (member?.container === undefined || member.endpoint === copy.endpoint)
    draft.delete('poolMember', copy.id)
  else putChanged(draft, 'poolMember', withSettings(draft, copy, member))
}

function copiesOf(reader: Reader, { id }: PoolMember): readonly PoolMember[] {
  return referrers(reader, 'poolMember', 'poolMember', id)
}

function isNamedBy(
  { container, project }: PoolMember,
  { name, service }: Candidate,
  isChosen: boolean,
): boolean {
  if (project === undefined && name === container) return true
  if (service === undefined || service.name !== container) return false
  return service.project === project || (project === undefined && isChosen)
}

function add(draft: Draft, member: PoolMember, { endpoints }: Candidate): void {
  const networks = networksOf(draft, member)
  for (const endpoint of endpoints) {
    const address = addressesOfEndpoint(endpoint).find(
      (own) => isIpv6(own) === isIpv6(member.address),
    )
    if (address === undefined || !networks.some(({ id }) => id === endpoint.network)) continue
    const place = { address, endpoint: endpoint.id, unready: 'starting' } as const
    const id = hash('sha256', `${member.id} ${endpoint.id}`)
    const { pool, port, weight, adminUp } = member
    const copy = { id, pool, port, weight, adminUp, copyOf: member.id, ...place }
    const isVacant = member.endpoint === undefined
    draft.put('poolMember', isVacant ? { ...member, ...place } : withSettings(draft, copy, member))
    return
  }
}

/** Returns the networks of the member's router, or else those that have its address behind another router. */
function networksOf(reader: Reader, { pool, address }: PoolMember): readonly Network[] {
  const balancer = reader.get('loadBalancer', reader.get('balancerPool', pool)?.loadBalancer)
  const own = marked(reader, 'network', deviceMark('router', balancer?.router ?? ''))
  const hasAddress = ({ subnets, subnets6 }: Network) =>
    [...subnets, ...subnets6].some(({ subnet }) => isWithin(address, subnet))
  return own.some(hasAddress) ? own : [...own, ...reader.list('network').filter(hasAddress)]
}

/** A health monitor checks each copy by itself. */
function withSettings(reader: Reader, copy: PoolMember, member: PoolMember): PoolMember {
  const { pool, port, weight, adminUp } = member
  const isMonitored = reader.get('balancerPool', pool)?.healthMonitor !== undefined
  const { status } = isMonitored ? copy : member
  const { status: _, ...rest } = copy
  return { ...rest, pool, port, weight, adminUp, ...(status && { status }) }
}
