/**
 * The pools of the VIP label. Each host stores the members of its own containers. A pool's published ports are those of
 * all its members, so that a port can be added or removed host by host.
 */
import { hash } from 'node:crypto'
import { vipLabels } from '../../../names/option-names.ts'
import { addressOf, formatAddress, hostCidr, requireBlock } from '../../../topology/cidr.ts'
import { labelPrefix } from '../../../topology/generated.ts'
import type { Endpoint, Network, PoolMember } from '../../../topology/model.ts'
import { labelVipRange, namedVipOf, vipId } from '../../../topology/named-vip.ts'
import { hostOfMember } from '../../../topology/pool-member.ts'
import { servedMark } from '../../../topology/references.ts'
import { marked, networksOverlapping, referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import { type Publication, putChanged, putServicePool } from './service-pool.ts'

/** What the labels of a container ask for. The names are in lower case. */
export interface VipLabel {
  readonly name: string
  readonly project: string | undefined
  readonly ports: readonly Publication[]
}

/** Returns the id of the member that the label gives an endpoint. */
export function labelMemberId(endpoint: string): string {
  return `${labelPrefix}${endpoint}`
}

/** Returns the names of the VIP whose member an endpoint is. Lists match the container by them too. */
export function vipNamesOf(reader: Reader, endpoint: string): readonly string[] {
  const pool = reader.get('poolMember', labelMemberId(endpoint))?.pool
  return reader.get('balancerPool', pool)?.peerNames ?? []
}

/**
 * Makes an endpoint a member of its label's pool. Its network must have a router. It throws before it writes.
 * @throws DriverError
 */
export function putLabelMember(
  draft: Draft,
  endpoint: Endpoint,
  { bridge, router = '' }: Network,
  label: VipLabel & { readonly isPublishing: boolean },
): void {
  const { name, project } = label
  const digest = hash('sha256', JSON.stringify([bridge, project, name])).slice(0, 32)
  const pool = `${labelPrefix}${digest}`
  const id = labelMemberId(endpoint.id)
  const before = draft.get('poolMember', id)
  if (endpoint.address === undefined)
    refuse(`${vipLabels.name} needs an IPv4 address; add an IPv4 subnet to the network`)
  if ((routerOf(draft, pool) ?? router) !== router)
    refuse(`${vipLabels.name}: ${name} is on another router of this bridge; choose another name`)
  // A running member keeps what it has.
  if (before?.published === undefined) checkPorts(draft, label)
  const address = draft.get('vip', vipId(pool, 'tcp'))?.address ?? chooseAddress(draft, digest)
  const unready = before === undefined ? 'starting' : before.unready
  putChanged(draft, 'poolMember', {
    id,
    pool,
    address: addressOf(endpoint.address),
    port: 0,
    weight: 1,
    adminUp: true,
    ...(before && { weight: before.weight, adminUp: before.adminUp }),
    endpoint: endpoint.id,
    ...(unready && { unready }),
    ...(label.isPublishing && label.ports.length > 0 && { published: [...label.ports] }),
  })
  putServicePool(draft, {
    id: pool,
    router,
    address,
    names: project === undefined ? [name] : [`${project}_${name}`, name],
    label: { bridge, name, ...(project && { project }) },
    ports: portsOf(draft, pool),
  })
}

/** Takes an endpoint that is deleted out of all pools, so that the next owner of its address inherits nothing. */
export function leavePools(draft: Draft, endpoint: string): void {
  for (const member of marked(draft, 'poolMember', servedMark(endpoint))) leavePool(draft, member)
}

/** Deletes a generated member. A user's member stays, and waits for its container. */
export function leavePool(draft: Draft, member: PoolMember): void {
  const { endpoint: _, ...rest } = member
  if (member.container === undefined) draft.delete('poolMember', member.id)
  else draft.put('poolMember', { ...rest, unready: 'stopped' })
  renewPorts(draft, member.pool)
}

/** Makes the VIP of a label publish the ports of its members. */
export function renewPorts(draft: Draft, id: string): void {
  const label = draft.get('balancerPool', id)?.label
  const vip = label && namedVipOf(draft, id)
  const router = routerOf(draft, id)
  if (vip === undefined || router === undefined) return
  const { address, names } = vip
  putServicePool(draft, { id, router, address, names, label, ports: portsOf(draft, id) })
}

function routerOf(reader: Reader, pool: string): string | undefined {
  return reader.get('loadBalancer', reader.get('balancerPool', pool)?.loadBalancer)?.router
}

function portsOf(reader: Reader, pool: string): readonly Publication[] {
  const all = referrers(reader, 'poolMember', 'balancerPool', pool).flatMap(
    ({ published = [] }) => published,
  )
  const unique = new Map(all.map((one) => [`${one.hostPort}/${one.protocol}`, one]))
  return [...unique.values()].sort((a, b) => a.hostPort - b.hostPort)
}

/** A host port has one target in the whole cluster. The same service may publish it on several networks. */
function checkPorts(reader: Reader, { name, project, ports }: VipLabel): void {
  for (const vip of ports.length === 0 ? [] : reader.list('vip'))
    for (const taken of vip.published ?? []) {
      const isSame = ({ protocol, hostPort }: Publication) =>
        protocol === vip.protocol && hostPort === taken.hostPort
      const wanted = ports.find(isSame)
      const { label, peerNames, name: pool } = reader.get('balancerPool', vip.pool) ?? {}
      const isOwn = label?.name === name && label.project === project
      if (wanted === undefined || (isOwn && wanted.port === taken.port)) continue
      const port = `${vipLabels.publish}: host port ${taken.hostPort}/${vip.protocol}`
      const owner = peerNames?.[0] ?? vip.name ?? pool ?? vip.address
      if (!isOwn) refuse(`${port} is published by VIP ${owner}; choose another host port`)
      const hosts = referrers(reader, 'poolMember', 'balancerPool', vip.pool)
        .filter(({ published }) => published?.some(isSame))
        .map((member) => reader.get('host', hostOfMember(reader, member))?.name)
      refuse(
        `${port} leads to port ${taken.port} for the members of ${name} on host ${[...new Set(hosts)].join(', ')}; ` +
          'use the same value, choose another host port, or stop those members first',
      )
    }
}

/** The address follows from the pool's id, so a pool that is created again normally gets its former one. */
function chooseAddress(reader: Reader, digest: string): string {
  const { bits, first, prefixLength } = requireBlock(labelVipRange)
  const size = 2n ** BigInt(bits - prefixLength)
  const used = new Set(reader.list('vip').map(({ address }) => address))
  for (let step = 0n; step < size; step++) {
    const address = formatAddress({ bits, value: first + ((BigInt(`0x${digest}`) + step) % size) })
    // Some programs reject what looks like the address of a network or a broadcast.
    if (used.has(address) || /\.(0|255)$/.test(address)) continue
    if (networksOverlapping(reader, hostCidr(address)).length === 0) return address
  }
  refuse(`${vipLabels.name}: ${labelVipRange} has no free address; move the networks out of it`)
}

function refuse(reason: string): never {
  throw new DriverError('CONFLICT', `midonet: label ${reason}`)
}
