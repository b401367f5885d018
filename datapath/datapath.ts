/**
 * The interface to the packet forwarding engine: the Open vSwitch kernel module, the eBPF programs, or an
 * in-memory implementation in tests. All calls are synchronous and are made from the forwarding worker
 * thread.
 */
import { type Action, innerActions } from '../packet/action.ts'
import type { ConnectionTuple, PacketConnection } from '../packet/connection.ts'
import type { FlowKey } from '../packet/flow-key.ts'
import type { Guard } from '../packet/guard.ts'
import type { Pools } from './pools.ts'
import type { ServerNames } from './server-names.ts'

/** A network interface that is attached to the datapath. */
export interface Vport {
  /** Never 0. It is stable for the life of the interface, also across agent restarts. */
  readonly number: number
  readonly name: string
}

/** A flow's key and mask. The datapath copies the key and ignores unmasked bits. The mask must not change later. */
export interface FlowMatch {
  readonly key: FlowKey
  readonly mask: FlowKey
  /** Further conditions, for a datapath with the capability `guard`. */
  readonly guard?: Guard | undefined
}

/** The traffic counters of a flow. */
export interface FlowStats {
  readonly packets: number
  readonly bytes: number
  /** Milliseconds since the last packet, Infinity when there has been none. */
  readonly idleMs: number
}

/** Identifies an installed flow. The datapath may reuse the id after the flow is removed. */
export type FlowId = number

/** A flow as read from the datapath. */
export interface InstalledFlow extends FlowMatch {
  readonly id: FlowId
  /** Undefined if the kernel holds actions that this version cannot decode. */
  readonly actions: readonly Action[] | undefined
  readonly stats: FlowStats
}

/**
 * The pending checksum and segmentation offloads of a packet. Pass it to `execute` with the packet. The
 * format is struct virtio_net_hdr (linux/virtio_net.h): u8 flags, u8 gso_type, u16 hdr_len, u16 gso_size, u16
 * csum_start, u16 csum_offset. Only a datapath whose upcalls can have pending offloads produces it.
 */
export type Offload = Readonly<Uint8Array>

const offloadSize = 10
const offloadChecksum = 1

/** Returns the payload size of each segment of a GSO packet, or 0 for other packets. */
export function segmentSizeOf(offload: Offload): number {
  if (offload.length < offloadSize || offload[1] === 0) return 0
  return u16(offload, 4)
}

/** Returns `csum_start` and `csum_offset` of an offloaded checksum, or undefined if there is none. */
export function pendingChecksumOf(
  offload: Offload,
): { readonly start: number; readonly offset: number } | undefined {
  if (offload.length < offloadSize || ((offload[0] ?? 0) & offloadChecksum) === 0) return undefined
  return { start: u16(offload, 6), offset: u16(offload, 8) }
}

function u16(bytes: Offload, at: number): number {
  return (bytes[at] ?? 0) | ((bytes[at + 1] ?? 0) << 8)
}

/** A packet that the datapath passes to the agent. It is valid only until the handler returns. */
export interface Upcall {
  readonly reason: 'miss' | 'action'
  /** The frame from the Ethernet header on, including any 802.1Q tag. */
  readonly packet: Uint8Array
  readonly key: FlowKey
  /** False if the kernel's key has fields that `key` lacks. No flow may be installed for such a packet. */
  readonly keyComplete: boolean
  readonly offload: Offload | undefined
}

/** The global counters of a datapath. */
export interface DatapathCounters {
  readonly flows: number
  readonly masks: number
  readonly upcalls: number
  /** Upcalls that were lost because the queue to the agent was full. */
  readonly lost: number
  /** A count that grows with the lost upcalls of a vport, for the vports that have any. */
  readonly lostByPort?: ReadonlyMap<number, number>
  /** The ports on which a foreign program gets the packets before the datapath. */
  readonly preempted?: readonly number[]
  /** The number of queue overruns, if the datapath reports them. The agent caught up after each. */
  readonly overruns?: number
  /** Packets no flow matched; includes those that became upcalls. */
  readonly misses: number
  /** New connections for which `ct` found no free port, if the datapath counts them. */
  readonly portless?: number
}

/** The rate limit of a meter. */
export interface MeterRate {
  /** The rate in kbit/s. */
  readonly kbps: number
  /** The burst size in kbit. */
  readonly burstKb: number
}

/** The configuration and counters of a meter. */
export interface MeterState {
  /** Undefined if a previous agent set the rate and the kernel does not report it. */
  readonly rate: MeterRate | undefined
  /** The packets that the meter has seen and dropped, if the datapath counts them. */
  readonly seen?: number
  readonly dropped?: number
}

/** The optional actions that a datapath supports. They are detected when it is opened. */
export interface Capabilities {
  readonly meter: boolean
  readonly clone: boolean
  readonly checkPacketLength: boolean
  /** Covers `ct`, `hash` and `recirculate`. */
  readonly ct: boolean
  /** Covers `track` and `checkReply`. */
  readonly track: boolean
  /** Covers the guards of flows, `decrementTtl` and `advertise`, and that a split transport header matches no flow. */
  readonly guard: boolean
}

/** The maximum number of flow lookups for one packet. A packet that needs more is dropped. */
export const passesMax = 12

/** The capabilities whose names differ from those of their actions. */
const neededFor: Readonly<Partial<Record<Action['kind'], keyof Capabilities>>> = {
  hash: 'ct',
  recirculate: 'ct',
  checkReply: 'track',
  decrementTtl: 'guard',
  advertise: 'guard',
}

/** Returns the first capability that the actions need and the datapath lacks. */
export function missingCapability(
  actions: readonly Action[],
  capabilities: Capabilities,
): keyof Capabilities | undefined {
  for (const action of actions) {
    const kind = neededFor[action.kind] ?? action.kind
    if (isOptional(kind) && !capabilities[kind]) return kind
    for (const inner of innerActions(action)) {
      const missing = missingCapability(inner, capabilities)
      if (missing !== undefined) return missing
    }
  }
  return undefined
}

const optional: ReadonlySet<string> = new Set<keyof Capabilities>([
  'meter',
  'clone',
  'checkPacketLength',
  'ct',
  'track',
  'guard',
])

function isOptional(kind: string): kind is keyof Capabilities {
  return optional.has(kind)
}

/** A connection that the datapath tracks. */
export interface TrackedConnection {
  readonly zone: number
  /** The undirected key. See packet/connection.ts. */
  readonly key: Uint32Array
  readonly mark: number
  /** `connectionFlags`. */
  readonly flags: number
  /** Milliseconds until the connection expires without further packets. */
  readonly leftMs: number
  /** The tuple of the first packet after NAT. Undefined for a `track` connection. */
  readonly translated?: ConnectionTuple
  /** The `owner` of the `ct` or `track` action. */
  readonly owner?: number
}

/** The result of `checkReply`. `stale` is a reply on a connection that was allowed by earlier rules. */
export type ReplyVerdict = 'reply' | 'stale' | 'other'

/** A zone's usage of the connection table. */
export interface ZoneUse {
  readonly live: number
  /** New connections that were dropped at the limit. */
  readonly refused: number
  /** Whether the limit refuses new connections. By default, that is so if `live` has reached it. */
  readonly isFull?: boolean
  /** Whether a connection was recently refused because the table was short of room. */
  readonly lacksRoom?: boolean
}

/** The agent's access to the datapath's connection table. */
export interface Connections {
  /** Whether a connection that counts for no limit was recently refused for lack of room. */
  readonly isFull?: boolean
  /**
   * Limits the open connections of a zone: those that it owns, plus those in it that have no owner. Undefined
   * removes the limit.
   */
  limit(zone: number, limit: number | undefined): void
  /** Returns the zone's usage, or undefined if it has no limit. */
  use(zone: number): ZoneUse | undefined
  /** Does one step of updating the counts and removing expired entries. Call it a few times a second. */
  sweep(): void
  /** Returns the result that `checkReply` would have for a packet, without changing any state. */
  verdict(frame: Uint8Array, zone: number, mark: number): ReplyVerdict
  /** Updates the mark of the packet's connection, after the current rules have allowed it. */
  setMark(frame: Uint8Array, zone: number, mark: number): void
  /** Lists the unexpired connections. This reads the entire table, but decodes only those of the selected zones. */
  list(hasZone?: (zone: number) => boolean): Iterable<TrackedConnection>
  /** Returns the number of connections without reading the table. It may be a few seconds old. */
  count(): number
  /** Inserts a connection that was tracked elsewhere. */
  put(connection: TrackedConnection): void
  /** Returns the connection that `ct` would find for a packet, without changing any state. */
  find(frame: Uint8Array, zone: number): TrackedConnection | undefined
  /** Returns the `connectionFlags` of a connection of `track`, or undefined if there is none. */
  flagsOf(zone: number, connection: Pick<PacketConnection, 'key' | 'isLow'>): number | undefined
  /** Removes a connection. A missing connection is not an error. */
  remove(connection: TrackedConnection): void
  /**
   * Removes the connections in a zone and those that it owns. This may take several calls of `sweep`, but it
   * completes before `limit` returns for the same zone. `list` omits the connections immediately.
   */
  flushZone(zone: number): void
}

/** The packets that a client has sent to one port of a server. Replies are not counted. */
export interface SeenTraffic {
  /** An opaque key. */
  readonly id: string
  /**
   * A `merged` entry stands for many public peers. An `overflow` entry counts the packets that got no entry, because
   * they exceeded a quota, or because they may be the replies to packets that did.
   */
  readonly kind: 'single' | 'merged' | 'overflow'
  /** The `place` of the packets. That of an overflow entry is the place whose quota they have used. */
  readonly place: number
  /** Whether the client is inside the place. */
  readonly isOutbound: boolean
  /** The key of a recent packet as it entered the datapath. For TCP, that is a SYN. */
  readonly sample: FlowKey
  readonly packets: number
  /**
   * The number of TCP SYNs among the packets, without consecutive ones from the same port. In an overflow entry, it
   * grows with the packets that have exceeded the quota.
   */
  readonly connections: number
  /** Set for TCP until the client has sent more than SYNs, which shows that the server has accepted a connection. */
  readonly isUnaccepted?: true
  /** The estimated number of peers of a merged entry, or else 1. */
  readonly peers: number
  /** Changes when the entry is evicted and created again. */
  readonly generation: number
  /** Milliseconds since the first and since the last packet. */
  readonly ageMs: number
  readonly idleMs: number
}

/** Selects packets for the sensor. An address only assigns a quota, or with the scope 0 prevents its merging. */
export type PointSelector =
  | { readonly kind: 'vport' | 'tunnelKey'; readonly number: number }
  | { readonly kind: 'address'; readonly scope: number; readonly address: readonly number[] }

/** An observation point: the border of a place, at which a reply is the exact reverse of its request. */
export interface SensorPoint {
  /** Identifies a container or VM, or a router whose exterior ports lead to the outside. It is never 0. */
  readonly place: number
  /** Whether the packets that enter the datapath here leave the place. */
  readonly entersOutbound?: boolean
  /** Whether those packets come from another host, and still have to be delivered through a point of the place. */
  readonly isRemote?: boolean
  /** Whether the point of the tunnel key applies instead. */
  readonly isTunnel?: boolean
  /** Whether many public servers are merged. Many public clients always are. */
  readonly mergesServers?: boolean
  /** Whether UDP multicasts and broadcasts that enter here are counted too. */
  readonly countsMulticast?: boolean
}

/** The datapath's record of unicast IP traffic, whether it is forwarded or not. It ignores packets without a point. */
export interface Sensor {
  /** The vports to which the sensor could not be attached, so that their traffic is missing. */
  readonly unsensed?: ReadonlySet<number> | undefined
  /** Adds or replaces a point, and returns its id. @throws DatapathError `ENOSPC` */
  setPoint(selector: PointSelector, point: SensorPoint): string
  removePoint(id: string): void
  /** Returns the ids of all points, including those of a previous agent. */
  points(): readonly string[]
  /** Returns whether a place has recently had requests with the addresses and the destination port of a key. */
  hasRequest(place: number, isOutbound: boolean, key: FlowKey): boolean
  /** Makes the peers of an entry's port count from zero again. Only a merged entry itself can end the merging. */
  unmerge(id: string): void
  /** The time after `takeChanged` has returned an id during which further packets do not queue it again. */
  readonly requeueMs: number
  /** The number of entries, and of ids that can wait for `takeChanged`. Further ids are not queued. */
  readonly capacity: { readonly entries: number; readonly changed: number }
  /** Returns the id of the next entry that is new or has new packets. */
  takeChanged(): string | undefined
  /** Returns undefined if the entry has been evicted. */
  read(id: string): SeenTraffic | undefined
  list(): Iterable<SeenTraffic>
  /** Evicts an entry. */
  remove(id: string): void
}

/** A flow-based forwarding engine. */
export interface Datapath {
  readonly kind: 'memory' | 'ebpf' | 'ovs'
  readonly capabilities: Capabilities
  /** Undefined if the datapath has no connection table. See `capabilities`. */
  readonly connections: Connections | undefined
  /** Absent if the datapath cannot balance. With pools, flows ignore the tunnel fields of a recirculated packet. */
  readonly pools?: Pools | undefined
  /** Absent if the kernel cannot check TLS server names. */
  readonly serverNames?: ServerNames | undefined
  /** Absent if the kernel cannot record traffic. */
  readonly sensor?: Sensor | undefined
  /** The detected kernel features, for display. */
  readonly features: readonly string[]

  /** Attaches an interface, or returns its existing vport. @throws DatapathError `ENODEV` */
  addPort(interfaceName: string): Vport
  /** Detaches an interface. An unknown number is not an error, because the kernel may have removed it first. */
  removePort(number: number): void
  /** Returns the vports. A datapath may return the same array for as long as they do not change. */
  ports(): readonly Vport[]

  /**
   * Installs a flow. A flow with the same masked key, mask and guard is replaced, and keeps its id.
   * The caller must not change `actions` afterwards. If flows with different actions overlap, it is undefined
   * which one a packet takes.
   * @throws DatapathError `ENOSPC` (the flow table is full), `E2BIG` (too many actions, masks or guards; use
   * `execute` instead) or `EOPNOTSUPP` (an action is not in `capabilities`)
   */
  install(match: FlowMatch, actions: readonly Action[]): FlowId
  /** Removes a flow. An unknown id is not an error. */
  remove(id: FlowId): void
  /** Returns a flow's counters, or undefined for an unknown id. For many flows, `statsOf` is cheaper. */
  stats(id: FlowId): FlowStats | undefined
  /** Returns the counters of many flows in order, without a system call for each. */
  statsOf(ids: readonly FlowId[]): readonly (FlowStats | undefined)[]
  /** Returns one flow, or undefined for an unknown id. A datapath with the capability `guard` has this method. */
  read?(id: FlowId): InstalledFlow | undefined
  /** Lists all flows in the kernel, including those of a previous agent. */
  flows(): Iterable<InstalledFlow>

  /**
   * Creates a meter or changes its rate. Ids are below 65536. A `meter` action with an unknown id passes all
   * packets. @throws DatapathError `EOPNOTSUPP` if the datapath has no meters
   */
  setMeter(id: number, rate: MeterRate): void
  /** Removes a meter. An unknown id is not an error. */
  removeMeter(id: number): void
  /** Returns the ids of all meters, including those of a previous agent. */
  meters(): readonly number[]
  /** Returns the state of a meter, or undefined for an unknown id. */
  meter(id: number): MeterState | undefined

  /**
   * Runs actions on one packet. `userspace` actions are ignored. `inPort` is 0 for a packet that the agent
   * has generated. After `recirculate`, the packet matches a flow or causes an upcall; it may cause an upcall
   * even if a flow exists. A previously installed flow for a TCP handshake is active before the packet
   * leaves. Other flows may become active later.
   */
  execute(
    packet: Uint8Array,
    offload: Offload | undefined,
    inPort: number,
    actions: readonly Action[],
  ): void

  /** Handles up to `budget` pending upcalls without blocking, and returns their number. Vports take turns. */
  receive(budget: number, handle: (upcall: Upcall) => void): number
  /** Blocks until an upcall is pending, the wake descriptor is written to, or the timeout expires. */
  wait(timeoutMs: number): void

  counters(): DatapathCounters
  /** Returns the kernel's memory for the maps, if the datapath has any. */
  mapBytes?(): number
  /** Releases the datapath. Flows and ports stay in the kernel and keep forwarding. */
  close(): void
}

/** A failed datapath operation. `code` is the name of the errno, such as `ENOSPC`. */
export class DatapathError extends Error {
  override readonly name = 'DatapathError'
  readonly code: string

  constructor(code: string, message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** A flow needs a new mask, and the datapath has no room for one. */
export class MaskLimitError extends DatapathError {
  constructor(limit: number) {
    super('E2BIG', `${limit} masks are in use: execute instead`)
  }
}
