/**
 * Containers and machines of other hosts that begin connections which this host tracks. Each gets a limit
 * here when its first packet comes: the datapath has no room for one of every port in a cluster.
 */
import type { Connections } from '../../datapath/datapath.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import { sendersTag, type Tag } from '../../simulator/table/tag.ts'

export const limits = {
  /** A quarter of the limits that the embedded datapath holds. Further senders count against their targets. */
  senders: 1024,
  /** How often idle senders make room for these. Each that is wanted again costs an upcall. */
  releaseMs: 60_000,
} as const

/** Which of them have a limit on this host. */
export class RemoteSenders {
  readonly #connections: Connections
  readonly #topology: VirtualTopology
  readonly #portLimit: number
  readonly #zones = new Set<Zone>()
  #isRoomWanted = false
  #nextReleaseMs = 0

  /** `portLimit`: open connections of each. */
  constructor(connections: Connections, topology: VirtualTopology, portLimit: number) {
    this.#connections = connections
    this.#topology = topology
    this.#portLimit = portLimit
  }

  /** Of those that have a limit. */
  get zones(): ReadonlySet<Zone> {
    return this.#zones
  }

  /** Gives a port of another host its limit; false where there is no room. @throws DatapathError */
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

  /** Lets go of ports that are gone, with their connections, and of those that are `here` by now. */
  follow(here: ReadonlySet<Zone>): void {
    for (const zone of this.#zones) {
      if (here.has(zone)) this.#zones.delete(zone)
      else if (this.#topology.zones.at(zone.number) !== zone) {
        this.#release(zone)
        this.#connections.forget(zone.tracked)
      }
    }
  }

  /** Makes room where it was wanted. Returns the tags of the flows that must go for that. */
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
