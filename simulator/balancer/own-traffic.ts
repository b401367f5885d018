/**
 * The prepared flows of a pool member whose balanced connections are in flow state. A reply on such a connection needs
 * a flow of its own, so the guard of the member's other traffic excludes the source ports that can send one.
 *
 * A pool without a port, as that of a Swarm service, can reply from any port. The member's own traffic is then that
 * from its published and its ephemeral ports, until a client of a VIP connects to one of them.
 */
import { etherTypeIpv4 } from '../../packet/extract.ts'
import { etherType, ipDst, ipProto, tpSrc } from '../../packet/key-fields.ts'
import type { VirtualBalancer } from '../device/balancer.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import { firstEphemeral, servedTag } from '../state/served-ports.ts'
import type { Zone } from '../state/zones.ts'
import { coarsen, complementOf, type Exclusions, highest } from '../table/guard.ts'
import { publishedTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Excludes the IPv4 subnets of a router port. */
export function excludeSubnetsOf({ addresses }: VirtualRouterPort, exclusions: Exclusions): void {
  for (const { address, prefixLength } of addresses) exclusions.excludeSubnet(address, prefixLength)
}

/** Returns true if the guard makes sure that a TCP or UDP packet of a member is no reply to a client of a VIP. */
export function isOwnTraffic(
  sim: Simulation,
  balancer: VirtualBalancer,
  zone: Zone,
  member: number,
): boolean {
  const sourcePorts = sim.guard?.sourcePorts
  if (sourcePorts === undefined) return false
  const served = balancer.portsOf(ipProto(sim.work), member)
  if (served.includes(tpSrc(sim.work))) return false
  for (const port of served) sourcePorts.excludePorts(port, port)
  if (!served.includes(0)) return true
  const { frame, firstPort } = sim.context
  if (etherType(sim.work) !== etherTypeIpv4 || frame.inPort?.kind !== 'router') return false
  // The replies to clients on the member's own network go to an address of the router.
  if (sim.guard?.dst !== undefined) excludeSubnetsOf(frame.inPort, sim.guard.dst)
  else sim.seeIpDst(32)
  if (frame.inPort.addresses.some(({ address }) => address === ipDst(sim.work))) return false
  const container = firstPort?.kind === 'bridge' ? firstPort.container : undefined
  if (firstPort !== undefined) sim.tag(publishedTag(firstPort.id))
  const published = (container?.publishedPorts ?? []).filter((port) => port < firstEphemeral)
  const own = [...published, firstEphemeral].flatMap((port) => {
    const tag = servedTag(zone.number, member, port)
    sim.tag(tag)
    if (zone.state.served.has(tag)) return []
    return { first: BigInt(port), last: port < firstEphemeral ? BigInt(port) : highest.port }
  })
  sourcePorts.excludeAll(complementOf(coarsen(own, Number.POSITIVE_INFINITY), highest.port))
  return own.some(({ first, last }) => first <= tpSrc(sim.work) && tpSrc(sim.work) <= last)
}
