/** The cluster of cluster-world.ts with agents that allocate SNAT port blocks. in1 is on h1 and in4 is on h3. */
import { countPorts } from '../../topology/port-span.ts'
import type { Cluster } from './cluster.ts'
import {
  addresses,
  cluster,
  describe,
  frame,
  publicAddress,
  snatRules,
  sourceOf,
} from './cluster-world.ts'
import type { LossyOptions } from './lossy-network.ts'
import { type Item, put } from './world.ts'

/** The address of the external server. */
export const server = '8.8.8.8'
/** TCP flags. */
export const [syn, rst, ack] = [2, 4, 16]
const since = '2026-01-01T00:00:00Z'

/** The options of `natCluster`. */
export interface NatOptions {
  readonly ports?: readonly [first: number, last: number]
  /** The hosts whose agents allocate blocks. The others get no reserve until `announce`. */
  readonly registered?: readonly string[]
  readonly items?: readonly Item[]
  readonly network?: Partial<LossyOptions>
}

/** Builds the cluster. */
export function natCluster(options: NatOptions = {}): Cluster {
  const { ports = [1024, 65_535], registered = ['h1', 'h2', 'h3'], items = [], network } = options
  const made = cluster([...snatRules(...ports), ...items], network)
  for (const id of ['h1', 'h2', 'h3'].filter((id) => !registered.includes(id))) {
    made.store.withholdsPorts.add(id)
    made.remove('natShare', id)
  }
  made.bind('in4', 'h3')
  // A gateway receives the state of all connections and would avoid their ports even without blocks.
  made.bind('up3', 'h2')
  made.run(3_000, 50)
  return made
}

/** Marks a host as alive, and lets the store serve its requests. */
export function announce(made: Cluster, id: string): void {
  made.store.withholdsPorts.delete(id)
  made.put(put('hostAlive', { id, since }))
}

/** Expires a host's lease. */
export function expire(made: Cluster, id: string): void {
  made.remove('hostAlive', id)
}

/** Builds a TCP segment to the server. */
export function segment(from: string, srcPort: number, flags = syn): Uint8Array {
  return frame({ from, src: addresses[from] ?? '', dst: server, srcPort, dstPort: 80, flags })
}

/** Opens connections from consecutive ports, 16 at a time. Returns their translated ports. */
export function open(made: Cluster, from: string, firstPort: number, count: number): number[] {
  made.delivered.length = 0
  for (let at = 0; at < count; at++) {
    made.send(from, segment(from, firstPort + at))
    if (at % 16 === 15) made.run(5)
  }
  made.run(20)
  return made.delivered.splice(0).map(sourceOf)
}

/** Resets connections from consecutive ports. */
export function close(made: Cluster, from: string, firstPort: number, count: number): void {
  for (let at = 0; at < count; at++) {
    made.send(from, segment(from, firstPort + at, rst))
    if (at % 16 === 15) made.run(5)
  }
  made.run(20)
}

/** Sends the server's reply to a port of the public address and returns the deliveries. */
export function sendReply(made: Cluster, dstPort: number, ms = 20): string[] {
  const packet = { from: 'up2', src: server, dst: publicAddress, srcPort: 80, dstPort, flags: ack }
  return made.exchange('up2', frame(packet), ms).map(describe)
}

/** Returns the number of ports in a host's stored blocks, excluding its reserve. */
export function heldBy(made: Cluster, host: string): number {
  const shares = made.topology
    .list('natShare')
    .filter((natShare) => natShare.host === host && natShare.zone)
  return countPorts(shares.flatMap(({ blocks }) => blocks))
}

/** Returns the stored shares of NAT zones, which exist only while they are needed. */
export function zoneShares(made: Cluster) {
  return made.topology.list('natShare').filter(({ zone }) => zone !== undefined)
}
