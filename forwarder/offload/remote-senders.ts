/**
 * Connection limits for remote workloads that open connections to this host. A sender gets its limit with its
 * first packet, because the datapath cannot hold one for every port in the cluster.
 */
import type { Connections } from '../../datapath/datapath.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import { sendersTag, type Tag } from '../../simulator/table/tag.ts'

/** The capacity for remote senders. */
export const limits = {
  /** Further senders count against their targets. */
  senders: 1024,
  /** The interval at which idle senders are evicted for new ones. Readmitting a sender costs an upcall. */
  releaseMs: 60_000,
} as const

/** The remote ports that have a limit on this host. */
export class RemoteSenders {
  readonly #connections: Connections
  readonly #topology: VirtualTopology
  readonly #portLimit: number
  readonly #zones = new Set<Zone>()
  #isRoomWanted = false
  #nextReleaseMs = 0

  /** `portLimit` is the number of open connections per sender. */
  constructor(connections: Connections, topology: VirtualTopology, portLimit: number) {
    this.#connections = connections
    this.#topology = topology
    this.#portLimit = portLimit
  }

  /** The zones of the senders that have a limit. */
  get zones(): ReadonlySet<Zone> {
    return this.#zones
  }

  /** Gives a remote port a limit. Returns false if there is no room. @throws DatapathError */
  admit(zone: Zone): boolean {
    if (this.#zones.has(zone)) return true
    if (this.#zones.size >= limits.senders) {
      this.#isRoomWanted = true
      return false
    }
    this.#connections.limit(zone.tracked, this.#portLimit)
    this.#zones.add(zone)
    return true
  }

  /** Like `admit`, for a port that has sent nothing yet. Half of the room is left for real senders. */
  admitEarly(zone: Zone): boolean {
    return (this.#zones.has(zone) || this.#zones.size < limits.senders / 2) && this.admit(zone)
  }

  /** Releases deleted ports with their connections, and ports that are now in `here`. */
  follow(here: ReadonlySet<Zone>): void {
    for (const zone of this.#zones) {
      if (here.has(zone)) this.#zones.delete(zone)
      else if (this.#topology.zones.at(zone.number) !== zone) {
        this.#release(zone)
        this.#connections.flushZone(zone.tracked)
      }
    }
  }

  /** Evicts idle senders if room is needed. Returns the tags to invalidate. */
  tick(nowMs: number): readonly Tag[] {
    if (!this.#isRoomWanted || nowMs < this.#nextReleaseMs) return []
    this.#nextReleaseMs = nowMs + limits.releaseMs
    const idle = [...this.#zones].filter(({ tracked }) => !this.#connections.use(tracked)?.live)
    for (const zone of idle) this.#release(zone)
    if (this.#zones.size >= limits.senders) return []
    this.#isRoomWanted = false
    return [sendersTag, ...idle.flatMap(({ id }) => this.#topology.ports.get(id)?.tag ?? [])]
  }

  #release(zone: Zone): void {
    this.#zones.delete(zone)
    this.#connections.limit(zone.tracked, undefined)
  }
}
