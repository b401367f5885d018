/** Validation of a new network's subnets against the address ranges that are in use on this host. */

import type { Links } from '../../../datapath/link.ts'
import { isVethName } from '../../../names/interface-name.ts'
import { type Cidr, contains, formatCidr, overlaps, parseCidr } from '../../../packet/address.ts'
import { overlaps6, parseCidr6 } from '../../../packet/address6.ts'
import type { Network } from '../../../topology/model.ts'
import { DriverError } from '../../error.ts'

/** An address range that is already in use on this host. */
export interface TakenSpace {
  readonly cidr: string
  /** The user of the range. It completes the message "overlaps 10.0.0.0/8 of". */
  readonly owner: string
  /** Whether the range is only the destination of a route. */
  readonly isRoute?: boolean
}

const egressRemedy =
  'choose another --subnet, or use --internal or -o org.midonet.gateway=docker for one of them'

/** Returns the host's addresses and routes, except MidoNet's and the default route (including its /1 halves). */
export function takenByHost(links: Links): readonly TakenSpace[] {
  const isMidonetLink = (name: string) => isVethName(name, 'datapath', 'container', 'uplink')
  const addresses = links
    .addresses()
    .filter((entry) => !isMidonetLink(entry.interface))
    .map((entry) => ({ cidr: entry.cidr, owner: `interface ${entry.interface} of this host` }))
  const routes = links
    .routes()
    .filter((route) => !isMidonetLink(route.interface ?? '') && !/\/[01]$/.test(route.dst))
    .map((route) => ({
      cidr: route.dst,
      owner: `this host's route ${routeName(route.interface, route.gateway)}`,
      isRoute: true,
    }))
  return [...addresses, ...routes]
}

function routeName(name: string | undefined, gateway: string | undefined): string {
  return gateway === undefined ? `to ${name ?? 'it'}` : `via ${gateway}`
}

/** Rejects a network whose subnets overlap a range that is in use. @throws DriverError code `OVERLAP` */
export function checkOverlap(
  network: Network,
  others: readonly Network[],
  host: readonly TakenSpace[],
): void {
  checkOverlap6(network, others)
  const subnets = network.subnets.flatMap(({ subnet }) => parseCidr(subnet) ?? [])
  subnets.forEach((subnet, index) => {
    if (subnets.slice(index + 1).some((other) => overlaps(subnet, other)))
      throw overlap(
        subnet,
        formatCidr(subnet),
        'the same network',
        'use subnets that do not overlap',
      )
    for (const other of others)
      if (other.id !== network.id) checkAgainstNetwork(network, subnet, other)
    if (!hasEgress(network)) return
    const taken = host.find((space) => conflicts(subnet, space))
    if (taken !== undefined) throw overlap(subnet, taken.cidr, taken.owner, egressRemedy)
  })
}

/** A wider route, such as that of a VPN, is no conflict: like the default route, it yields to the subnet's route. */
function conflicts(subnet: Cidr, { cidr, isRoute }: TakenSpace): boolean {
  const space = parseCidr(cidr)
  if (space === undefined || !overlaps(subnet, space)) return false
  return isRoute !== true || space.prefixLength >= subnet.prefixLength
}

/** Returns the host's address ranges that overlap an existing network, because they were added later. */
export function findOverlaps(network: Network, host: readonly TakenSpace[]): readonly TakenSpace[] {
  if (!hasEgress(network)) return []
  const subnets = network.subnets.flatMap(({ subnet }) => parseCidr(subnet) ?? [])
  return host.filter((space) => subnets.some((subnet) => conflicts(subnet, space)))
}

/** Returns whether a network has egress through the host. The host routes to such a subnet if it is unique. */
function hasEgress(network: Network): boolean {
  return !network.internal && network.gatewayMode === 'virtual' && network.router !== undefined
}

function checkAgainstNetwork(network: Network, subnet: Cidr, other: Network): void {
  // This is the same network on another host.
  if (network.routerPort !== undefined && network.routerPort === other.routerPort) return
  // Each router has a separate NAT, so only subnets on the same router must not overlap.
  if (network.router === undefined || network.router !== other.router) return
  for (const taken of other.subnets) {
    const space = parseCidr(taken.subnet)
    if (space === undefined || !overlaps(subnet, space)) continue
    throw overlap(
      subnet,
      taken.subnet,
      `network ${other.id.slice(0, 12)} on the same router`,
      'choose another --subnet or another org.midonet.router',
    )
  }
}

/** Rejects IPv6 subnets that overlap on the same router. */
function checkOverlap6(network: Network, others: readonly Network[]): void {
  for (const other of others) {
    if (other.id === network.id || network.router === undefined) continue
    if (network.router !== other.router || network.routerPort === other.routerPort) continue
    for (const { subnet } of network.subnets6)
      for (const { subnet: taken } of other.subnets6) {
        const own = parseCidr6(subnet)
        const space = parseCidr6(taken)
        if (own === undefined || space === undefined || !overlaps6(own, space)) continue
        const what = `midonet: subnet ${subnet} overlaps ${taken} of network ${other.id.slice(0, 12)}`
        throw new DriverError(
          'OVERLAP',
          `${what} on the same router; choose another --subnet or another org.midonet.router`,
        )
      }
  }
}

function overlap(subnet: Cidr, space: string, owner: string, remedy: string): DriverError {
  const what = `midonet: subnet ${formatCidr(subnet)} overlaps ${space} of ${owner}`
  return new DriverError('OVERLAP', `${what}; ${remedy}`)
}

/** Returns the subnet of a network that contains an address. */
export function subnetOf(
  network: Network,
  address: number,
): Network['subnets'][number] | undefined {
  return network.subnets.find(({ subnet }) => {
    const cidr = parseCidr(subnet)
    return cidr !== undefined && contains(cidr, address)
  })
}
