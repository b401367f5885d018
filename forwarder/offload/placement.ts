/** Which connections are the datapath's to keep: those of which every packet passes this host. */
import { canPlan } from '../../simulator/chain/nat-plan.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualPort, VirtualRouter } from '../../simulator/device/device.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import { isTracked } from '../../simulator/tracked.ts'
import { uplinkChains } from '../../topology/uplink.ts'

export interface Homes {
  /** Ports of this host's containers and machines, by zone: each has its limit. */
  readonly limited: ReadonlySet<Zone>
  /** Of them those whose chains the datapath tracks connections for. */
  readonly tracked: ReadonlySet<Zone>
  /** Uplinks and routers whose translations it makes. */
  readonly translated: ReadonlySet<Zone>
}

/** `translates` says whether the datapath can. */
export function findHomes(topology: VirtualTopology, translates: boolean): Homes {
  const homes = { limited: new Set<Zone>(), tracked: new Set<Zone>(), translated: new Set<Zone>() }
  for (const id of topology.bindings.keys()) {
    const port = topology.ports.get(id)
    if (port?.kind === 'bridge') homes.limited.add(port.zone)
    if (port === undefined || (port.inbound ?? port.outbound) === undefined) continue
    if (isTracked(port)) homes.tracked.add(port.zone)
    else if (translates && isUplink(port) && isPlannable(port)) homes.translated.add(port.zone)
  }
  // With other hosts an answer is walked where it enters, and must find its state there.
  if (translates && topology.natShares.isAlone)
    for (const device of sharedTranslators(topology))
      if ('kind' in device ? isPlannable(device) : device.balancer?.fitsDatapath)
        homes.translated.add(device.zone)
  return homes
}

/** Routers with a balancer, and the ends of tenants' links: every host walks packets through them. */
export function* sharedTranslators({
  routers,
}: VirtualTopology): Iterable<VirtualRouter | VirtualPort> {
  for (const router of routers.values()) {
    if (router.balancer !== undefined) yield router
    for (const port of router.ports) if (port.peer !== undefined && isUplink(port)) yield port
  }
}

/** Whether a port has the chains that the gateway makes for a way out. */
function isUplink({ kind, id, inbound, outbound }: VirtualPort): boolean {
  if (kind !== 'router' || inbound === undefined) return false
  const chains = uplinkChains(id)
  return inbound.id === chains.inbound && outbound?.id === chains.outbound
}

function isPlannable({ inbound, outbound }: VirtualPort): boolean {
  return [inbound, outbound].every((chain) => chain !== undefined && canPlan(chain))
}
