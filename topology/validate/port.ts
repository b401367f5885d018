/** Validation of ports: links, static MAC entries and addresses. */
import {
  broadcastOf,
  type Cidr,
  formatCidr,
  formatIp,
  networkOf,
  overlaps,
  parseCidr,
} from '../../packet/address.ts'
import { isSpeakerBinding } from '../bgp.ts'
import { TopologyError } from '../error.ts'
import type { Binding, BridgePort, Port, RouterPort } from '../model.ts'
import {
  referenceMark,
  routerAddressesOf,
  routerPortMark,
  staticAddressesOf,
  staticEntryMark,
} from '../references.ts'
import type { Indexed } from '../store/objects.ts'
import { checkAddresses6, checkNoOverlap6 } from './port6.ts'

/** Checks a port's link and addresses. @throws TopologyError */
export function checkPort(port: Port, outcome: Indexed): void {
  checkPeer(port, outcome)
  switch (port.kind) {
    case 'bridge':
      checkStaticEntries(port)
      checkEntriesAgainstRouters(port, outcome)
      break
    case 'router':
      checkAddresses(port)
      checkAddresses6(port)
      checkNoOverlap(port, outcome)
      checkNoOverlap6(port, outcome)
      checkRouterAgainstEntries(port, outcome)
      break
  }
}

function checkPeer(port: Port, outcome: Indexed): void {
  if (port.peer === undefined) return
  if (port.peer === port.id) {
    throw invalid(`port ${port.id}: peer: a port cannot be linked to itself; choose another port`)
  }
  const peer = outcome.get('port', port.peer)
  if (peer === undefined) return
  if (peer.peer !== port.id) {
    const message = `port ${port.id}: peer: port ${peer.id} does not link back; link both at once`
    throw invalid(message)
  }
  const binding = outcome.get('binding', port.id)
  if (binding !== undefined && !selectsBgpHost(port, binding)) {
    const message = `port ${port.id}: peer: the port is bound to an interface; unbind it first`
    throw invalid(message)
  }
  if (port.kind !== 'bridge' || peer.kind !== 'bridge' || port.bridge !== peer.bridge) return
  throw invalid(
    `port ${port.id}: peer: port ${peer.id} is on the same bridge; link to another device`,
  )
}

/** Returns whether a binding only selects the BGP host of a router port. Such a port may also be linked. */
export function selectsBgpHost({ kind }: Port, binding: Binding): boolean {
  return kind === 'router' && isSpeakerBinding(binding)
}

function checkStaticEntries(port: BridgePort): void {
  const names = new Set<string>()
  for (const name of staticAddressesOf(port)) {
    if (names.has(name))
      throw invalid(`port ${port.id}: stations: ${name} is listed twice; remove the duplicate`)
    names.add(name)
  }
}

/** A static entry must not have the MAC or IP address of a router on the same bridge. */
function checkEntriesAgainstRouters(port: BridgePort, outcome: Indexed): void {
  for (const name of staticAddressesOf(port)) {
    for (const { kind, id, value } of outcome.holders(routerPortMark(name))) {
      if (kind !== 'port' || bridgeBehind(value, outcome) !== port.bridge) continue
      const message = `port ${port.id}: ${name} belongs to router port ${id}; choose another value`
      throw new TopologyError('CONFLICT', message)
    }
  }
}

function checkRouterAgainstEntries(port: RouterPort, outcome: Indexed): void {
  const bridge = bridgeBehind(port, outcome)
  if (bridge === undefined) return
  for (const name of [port.mac, ...routerAddressesOf(port)]) {
    for (const { id } of outcome.holders(staticEntryMark(bridge, name))) {
      const message = `port ${port.id}: port ${id} of bridge ${bridge} already has ${name}; choose another value`
      throw new TopologyError('CONFLICT', message)
    }
  }
}

function bridgeBehind({ peer }: Port, outcome: Indexed): string | undefined {
  const other = peer === undefined ? undefined : outcome.get('port', peer)
  return other?.kind === 'bridge' ? other.bridge : undefined
}

/** Rejects network and broadcast addresses, except in a /31 or /32 (RFC 1812 section 4.2.2.11). */
function checkAddresses(port: RouterPort): void {
  for (const [index, cidr] of cidrsOf(port).entries()) {
    if (cidr.prefixLength >= 31) continue
    const isNetwork = cidr.address === networkOf(cidr)
    if (!isNetwork && cidr.address !== broadcastOf(cidr)) continue
    const what = isNetwork ? 'the network address' : 'its broadcast address'
    const example = `${formatIp(networkOf(cidr) + 1)}/${cidr.prefixLength}`
    throw invalid(
      `port ${port.id}: addresses.${index}: that is ${what}; choose a host address such as ${example}`,
    )
  }
}

/** Rejects overlapping subnets on one router, which would make the link to a host ambiguous. */
function checkNoOverlap(port: RouterPort, outcome: Indexed): void {
  const cidrs = cidrsOf(port)
  if (cidrs.length === 0) return
  for (const { kind, id, value } of outcome.holders(referenceMark('router', port.router))) {
    if (kind !== 'port' || value.kind !== 'router' || id === port.id) continue
    for (const other of cidrsOf(value)) {
      if (!cidrs.some((cidr) => overlaps(cidr, other))) continue
      throw new TopologyError(
        'CONFLICT',
        `port ${port.id}: addresses: ${port.addresses.join(', ')} overlaps with ` +
          `${formatCidr(other)} of port ${id} on router ${port.router}; ` +
          'choose another network or another router',
      )
    }
  }
}

function cidrsOf({ addresses }: RouterPort): readonly Cidr[] {
  return addresses.flatMap((text) => parseCidr(text) ?? [])
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}
