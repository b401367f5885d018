/**
 * Network policies in the topology. Each list becomes a chain on the container's port:
 *
 *   accept replies, ARP and neighbor discovery ▸ accept each entry ▸ accept what a load balancer has admitted ▸ drop
 *
 * Container names, DNS names and `host` are address groups, and `internet` is a jump (policy-peers.ts and
 * policy-host.ts). A chain's id is the hash of its content, so replicas share it. The last port to leave deletes it.
 */
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { policyOptionNames } from '../../../text/option-names.ts'
import { addressOf, hostCidr } from '../../../topology/cidr.ts'
import { hostsBefore, policyFormat } from '../../../topology/host-format.ts'
import type { Condition, Endpoint, Network, Port } from '../../../topology/model.ts'
import type { Direction, Peer, PolicyEntry } from '../../../topology/policy/entry.ts'
import {
  admittedMac,
  dnsGroupId,
  hostGroupId,
  internetChainId,
  isOfPolicy,
  listChainId,
  listRuleId,
  openChainId,
  peerGroupId,
} from '../../../topology/policy/ids.ts'
import { entriesOf, hasLists, type Policy } from '../../../topology/policy/list.ts'
import { referenceMark, referencesOf } from '../../../topology/references.ts'
import { referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import { ensureHostGroup, ensureInternetChain, type HostAddresses } from './host-peers.ts'
import { readPolicy } from './options.ts'
import { ensurePeerGroup } from './peers.ts'
import { etherTypes, type Line, numbered, ofDiscovery } from './security-group.ts'

const accept = { kind: 'accept' } as const
const replies: Line = [{ flow: { is: 'return' } }, accept]
const protocolNumbers = {
  tcp: [protoTcp],
  udp: [protoUdp],
  sctp: [protoSctp],
  icmp: [protoIcmp, protoIcmpv6],
} as const

/** The chains of a port. */
type Filters = Pick<Port, 'inboundChain' | 'outboundChain'>

/** Applies a network's defaults to the options of an endpoint. Returns undefined if there is no policy. */
export function effectivePolicy(
  own: Policy | undefined,
  network: Pick<Network, 'options'>,
): Endpoint['policy'] {
  const defaults = readPolicy(network.options)
  const ingress = own?.ingress ?? defaults.ingress
  const egress = own?.egress ?? defaults.egress
  const observes = own?.observes ?? defaults.observes
  if (ingress === undefined && egress === undefined && observes !== true) return undefined
  return {
    ...(ingress !== undefined && { ingress: [...ingress] }),
    ...(egress !== undefined && { egress: [...egress] }),
    ...(observes === true && { observes }),
  }
}

/** Rejects a policy that a network cannot enforce. @throws DriverError code `INVALID_OPTION` */
export function checkPolicy(
  reader: Reader,
  policy: Policy,
  network: Pick<Network, 'gatewayMode' | 'internal'>,
): void {
  const hosts = hostsBefore(reader, policyFormat).join(', ')
  if (hosts !== '')
    reject(`network policies require this version of MidoNet on all hosts; upgrade ${hosts} first`)
  if (hasLists(policy) && network.gatewayMode === 'docker' && !network.internal)
    reject(
      "with org.midonet.gateway=docker, egress and published ports use Docker's gateway bridge and bypass " +
        'the policy; create the network without that option',
    )
  const name = entriesOf(policy, 'egress').find(({ peer }) => peer.kind === 'dns')?.peer
  if (name?.kind === 'dns' && network.internal)
    reject(
      `${policyOptionNames.egress}: an internal network cannot reach "${name.name}"; ` +
        'remove the entry, or create the network without --internal',
    )
}

function reject(problem: string): never {
  throw new DriverError('INVALID_OPTION', `midonet: ${problem}`)
}

/** Creates the chains of an endpoint's policy, unless they exist, and returns them as fields of its port. */
export function putPolicy(draft: Draft, endpoint: Endpoint, addresses: HostAddresses): Filters {
  const network = draft.get('network', endpoint.network)
  if (!hasLists(endpoint.policy) || network === undefined) return {}
  return {
    inboundChain: putList(draft, { endpoint, network, addresses, direction: 'egress' }),
    outboundChain: putList(draft, { endpoint, network, addresses, direction: 'ingress' }),
  }
}

/** The inputs of one list's chain. */
interface ListPlan {
  readonly endpoint: Endpoint
  readonly network: Network
  readonly direction: Direction
  readonly addresses: HostAddresses
}

function putList(draft: Draft, plan: ListPlan): string {
  const { endpoint, network, direction } = plan
  const { policy } = endpoint
  if (policy?.[direction] === undefined) {
    if (draft.get('chain', openChainId) !== undefined) return openChainId
    draft.put('chain', { id: openChainId })
    for (const rule of numbered(openChainId, [replies])) draft.put('rule', rule)
    return openChainId
  }
  const entries = entriesOf(policy, direction)
  const lines: readonly { readonly line: Line; readonly entry?: number }[] = [
    ...preambleOf(network).map((line) => ({ line })),
    ...entries.flatMap((one, entry) => linesOf(one, plan).map((line) => ({ line, entry }))),
    ...(direction === 'ingress' && entries.length > 0 ? admittedBy(network) : []).map((line) => ({
      line,
    })),
    { line: [undefined, { kind: 'drop' }] },
  ]
  const chain = listChainId(direction, [policy[direction], policy.observes, lines])
  if (draft.get('chain', chain) !== undefined) return chain
  for (const { peer } of entries) ensurePeer(draft, peer, plan)
  draft.put('chain', { id: chain, ...(policy.observes === true && { observes: true }) })
  for (const [position, { line, entry }] of lines.entries()) {
    const [condition, action] = line
    const id = listRuleId(chain, position, entry)
    draft.put('rule', { id, chain, position, ...(condition && { condition }), action })
  }
  return chain
}

function preambleOf({ subnets6 }: Network): readonly Line[] {
  // A router forwards these ICMPv6 types like any other packet, so they are accepted only within the link.
  const link = ['ff02::/16', 'fe80::/10', ...subnets6.map(({ subnet }) => subnet)]
  return [
    replies,
    [{ ethType: { is: etherTypes.arp } }, accept],
    ...link.map((is): Line => [{ ...ofDiscovery, dst: { is } }, accept]),
  ]
}

/** Containers can choose a MAC address but not the gateway's IP address, and for the host it is the reverse. */
function admittedBy({ router, subnets }: Network): readonly Line[] {
  const gateways = router === undefined ? [] : subnets.flatMap(({ gateway }) => gateway ?? [])
  return gateways.map(
    (one): Line => [
      { ethSrc: { is: { address: admittedMac } }, src: { is: hostCidr(addressOf(one)) } },
      accept,
    ],
  )
}

function linesOf({ peer, protocol, ports }: PolicyEntry, plan: ListPlan): readonly Line[] {
  const services: Condition[] =
    protocol === undefined
      ? [{}]
      : protocolNumbers[protocol].map((is) => ({
          protocol: { is },
          ...(ports && { dstPorts: { is: ports } }),
        }))
  // The later fragments of a datagram have no ports. The receiver cannot use them without the first one.
  if (protocol === 'udp') services.push({ fragments: 'nonHeader' })
  const action =
    peer.kind === 'internet'
      ? ({ kind: 'jump', chain: internetChainId(plan.endpoint.host, plan.direction) } as const)
      : accept
  return conditionsOf(peer, plan).flatMap((one) =>
    services.map((service): Line => [{ ...one, ...service }, action]),
  )
}

/** Returns the conditions of which one matches each address of a peer. */
function conditionsOf(
  peer: Peer,
  { endpoint, network, direction }: ListPlan,
): readonly Condition[] {
  const subnet = (is: string) => (direction === 'egress' ? { dst: { is } } : { src: { is } })
  const group = (is: string) =>
    direction === 'egress' ? { dstGroup: { is } } : { srcGroup: { is } }
  switch (peer.kind) {
    case 'any':
    case 'internet':
      return [{}]
    case 'cidr':
      return [subnet(peer.cidr)]
    case 'dns':
      return [group(dnsGroupId(peer.name))]
    case 'container':
      return [group(peerGroupId(network, peer.name, peer.network))]
    case 'host': {
      // As on Docker's bridge, the host also has the gateway's address.
      const gateways = [...network.subnets, ...network.subnets6].flatMap((one) => one.gateway ?? [])
      return [
        group(hostGroupId(endpoint.host)),
        ...gateways.map((one) => subnet(hostCidr(addressOf(one)))),
      ]
    }
  }
}

function ensurePeer(draft: Draft, peer: Peer, plan: ListPlan): void {
  const { endpoint, network, direction, addresses } = plan
  if (peer.kind === 'container') ensurePeerGroup(draft, network, peer)
  else if (peer.kind === 'host') ensureHostGroup(draft, endpoint.host, addresses)
  else if (peer.kind === 'internet') ensureInternetChain(draft, endpoint.host, direction, addresses)
  else if (peer.kind === 'dns' && draft.get('addressGroup', dnsGroupId(peer.name)) === undefined)
    draft.put('addressGroup', { id: dnsGroupId(peer.name), addresses: [] })
}

/** Deletes the generated objects that only a deleted port has used. */
export function releasePolicy(draft: Draft, { inboundChain, outboundChain }: Filters): void {
  for (const id of [inboundChain, outboundChain]) if (id !== undefined) releaseChain(draft, id)
}

function releaseChain(draft: Draft, id: string): void {
  if (!isOfPolicy(id) || draft.get('chain', id) === undefined) return
  for (const holder of draft.holders(referenceMark('chain', id)))
    if (holder.kind !== 'rule' || holder.value.chain !== id) return
  const rules = referrers(draft, 'rule', 'chain', id)
  for (const rule of rules) draft.delete('rule', rule.id)
  draft.delete('chain', id)
  for (const value of rules)
    for (const target of referencesOf({ kind: 'rule', id: value.id, value }))
      if (target.kind === 'chain') releaseChain(draft, target.id)
      else if (target.kind === 'addressGroup') releaseGroup(draft, target.id)
}

function releaseGroup(draft: Draft, id: string): void {
  if (!isOfPolicy(id)) return
  const holders = [...draft.holders(referenceMark('addressGroup', id))]
  if (holders.some(({ kind }) => kind !== 'groupedAddress')) return
  for (const holder of holders) draft.delete('groupedAddress', holder.id)
  draft.delete('addressGroup', id)
}
