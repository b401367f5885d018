/** Selection of the connections that the datapath tracks: those whose packets all cross this host. */
import { canPlan } from '../../simulator/chain/nat-plan.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualPort } from '../../simulator/device/device.ts'
import { isTracked } from '../../simulator/port/tracked.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import type { Change } from '../../topology/store/store.ts'
import { uplinkChains } from '../../topology/uplink.ts'

/** The kinds of changes that can move connections between the datapath and flow state. */
export const placementKinds: ReadonlySet<Change['kind']> = new Set([
  'port',
  'binding',
  'rule',
  'chain',
  'host',
  'router',
])

/** The zones that use the datapath's connection table. */
export interface Placement {
  /** The zones of local bridge ports, each of which has a connection limit. */
  readonly limited: ReadonlySet<Zone>
  /** The subset whose chains use connection tracking in the datapath. */
  readonly tracked: ReadonlySet<Zone>
  /** The uplinks whose NAT the datapath performs. */
  readonly translated: ReadonlySet<Zone>
}

/** The zones that have entered and left each part of the placement. */
export type Moves = Readonly<Record<'come' | 'gone', Record<keyof Placement, Zone[]>>>

const parts = ['limited', 'tracked', 'translated'] as const

/** Keeps the placement up to date. */
export class PlacementTable implements Placement {
  readonly limited = new Set<Zone>()
  readonly tracked = new Set<Zone>()
  readonly translated = new Set<Zone>()
  readonly #topology: VirtualTopology
  readonly #translates: boolean
  /** The zones of `limited` by port id. */
  readonly #zones = new Map<string, Zone>()
  #wasAlone: boolean | undefined

  /** `translates` is whether the datapath supports NAT. */
  constructor(topology: VirtualTopology, translates: boolean) {
    this.#topology = topology
    this.#translates = translates
  }

  /** Follows a batch that the topology has applied. A workload that comes or goes costs only its own port. */
  follow(changes: readonly Change[]): Moves {
    const { isAlone } = this.#topology.natShares
    const some = isAlone === this.#wasAlone ? this.#workloadsOf(changes) : undefined
    this.#wasAlone = isAlone
    const before: Placement =
      some === undefined ? this : this.#placed([...some].flatMap((id) => this.#zones.get(id) ?? []))
    if (some === undefined) this.#zones.clear()
    const after = this.#place(some ?? this.#topology.bindings.keys())
    // In a cluster, a reply is simulated on the host where it enters, and needs the state there.
    if (some === undefined && this.#translates && isAlone)
      for (const port of tenantLinks(this.#topology))
        if (isPlannable(port)) after.translated.add(port.zone)
    const moves = { come: without(after, before), gone: without(before, after) }
    for (const part of parts) {
      for (const zone of moves.gone[part]) this[part].delete(zone)
      for (const zone of moves.come[part]) this[part].add(zone)
    }
    return moves
  }

  /** Returns the bridge ports that a batch changes, or undefined if it can also affect other ports. */
  #workloadsOf(changes: readonly Change[]): ReadonlySet<string> | undefined {
    const ports = new Set<string>()
    // Whatever refers to a new or deleted chain changes in the same batch.
    const chains = new Set(
      changes.flatMap(({ kind, id, before, value }) =>
        kind === 'chain' && !(before && value) ? id : [],
      ),
    )
    const isConfined = (change: Change): boolean => {
      if (change.kind === 'chain') return chains.has(change.id)
      if (change.kind === 'rule')
        return [change.before, change.value].every((rule) => !rule || chains.has(rule.chain))
      if (change.kind !== 'port' && change.kind !== 'binding')
        return !placementKinds.has(change.kind)
      ports.add(change.id)
      if (change.kind === 'binding') return this.#topology.ports.get(change.id)?.kind !== 'router'
      return [change.before, change.value].every(
        (port) => !port || (port.kind === 'bridge' && !port.peer && !port.vlan),
      )
    }
    return changes.every(isConfined) ? ports : undefined
  }

  #placed(limited: readonly Zone[]): Placement {
    const tracked = limited.filter((zone) => this.tracked.has(zone))
    return { limited: new Set(limited), tracked: new Set(tracked), translated: new Set() }
  }

  #place(ids: Iterable<string>) {
    const { ports, bindings } = this.#topology
    const placed = {
      limited: new Set<Zone>(),
      tracked: new Set<Zone>(),
      translated: new Set<Zone>(),
    }
    for (const id of ids) {
      this.#zones.delete(id)
      const port = bindings.has(id) ? ports.get(id) : undefined
      if (port?.kind === 'bridge') {
        placed.limited.add(port.zone)
        this.#zones.set(id, port.zone)
      }
      if (port === undefined || (port.inbound ?? port.outbound) === undefined) continue
      if (isTracked(port)) placed.tracked.add(port.zone)
      else if (this.#translates && isUplink(port) && isPlannable(port))
        placed.translated.add(port.zone)
    }
    return placed
  }
}

function without(placement: Placement, other: Placement): Moves['come'] {
  const only = (name: keyof Placement) =>
    [...placement[name]].filter((zone) => !other[name].has(zone))
  return { limited: only('limited'), tracked: only('tracked'), translated: only('translated') }
}

/** Yields the uplinks that every host simulates. */
export function* tenantLinks({ routers }: VirtualTopology): Iterable<VirtualPort> {
  for (const router of routers.values())
    for (const port of router.ports) if (port.peer !== undefined && isUplink(port)) yield port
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
