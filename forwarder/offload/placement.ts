/** Selection of the connections that the datapath tracks: those whose packets all cross this host. */
import { canPlan } from '../../simulator/chain/nat-plan.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualPort, VirtualRouter } from '../../simulator/device/device.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import { isTracked } from '../../simulator/tracked.ts'
import { uplinkChains } from '../../topology/uplink.ts'

/** The zones that use the datapath's connection table. */
export interface Placement {
  /** The zones of local bridge ports, each of which has a connection limit. */
  readonly limited: ReadonlySet<Zone>
  /** The subset whose chains use connection tracking in the datapath. */
  readonly tracked: ReadonlySet<Zone>
  /** The uplinks and routers whose NAT the datapath performs. */
  readonly translated: ReadonlySet<Zone>
}

/** Computes the placement. `translates` is whether the datapath supports NAT. */
export function findPlacement(topology: VirtualTopology, translates: boolean): Placement {
  const placement = {
    limited: new Set<Zone>(),
    tracked: new Set<Zone>(),
    translated: new Set<Zone>(),
  }
  for (const id of topology.bindings.keys()) {
    const port = topology.ports.get(id)
    if (port?.kind === 'bridge') placement.limited.add(port.zone)
    if (port === undefined || (port.inbound ?? port.outbound) === undefined) continue
    if (isTracked(port)) placement.tracked.add(port.zone)
    else if (translates && isUplink(port) && isPlannable(port)) placement.translated.add(port.zone)
  }
  // In a cluster, a reply is simulated on the host where it enters, and needs the state there.
  if (translates && topology.natShares.isAlone)
    for (const device of sharedTranslators(topology))
      if ('kind' in device ? isPlannable(device) : device.balancer?.fitsDatapath)
        placement.translated.add(device.zone)
  return placement
}

/** Yields the NAT devices that every host simulates: routers with a load balancer, and tenant links. */
export function* sharedTranslators({
  routers,
}: VirtualTopology): Iterable<VirtualRouter | VirtualPort> {
  for (const router of routers.values()) {
    if (router.balancer !== undefined) yield router
    for (const port of router.ports) if (port.peer !== undefined && isUplink(port)) yield port
  }
}

/** Returns whether a port has exactly the chains that the gateway generates for an uplink. */
function isUplink({ kind, id, inbound, outbound }: VirtualPort): boolean {
  if (kind !== 'router' || inbound === undefined) return false
  const chains = uplinkChains(id)
  return inbound.id === chains.inbound && outbound?.id === chains.outbound
}

function isPlannable({ inbound, outbound }: VirtualPort): boolean {
  return [inbound, outbound].every((chain) => chain !== undefined && canPlan(chain))
}
