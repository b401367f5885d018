/** The types that describe a packet during processing. */

import type { Datapath, Offload } from '../datapath/datapath.ts'
import { extractKey } from '../packet/extract.ts'
import { createKey, type FlowKey } from '../packet/flow-key.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import type { VirtualPort } from '../simulator/device/device.ts'
import type { Reason } from '../simulator/explain/reason.ts'
import type { Missing } from '../simulator/walk/outcome.ts'
import type { Simulation } from '../simulator/walk/simulation.ts'
import type { FlowInstaller } from './flow/installer.ts'
import type { Learning } from './learning.ts'
import type { Points } from './observe/points.ts'
import { type ParkedPacket, limits as parkingLimits } from './parking.ts'
import type { ResponderCounters } from './responder.ts'
import type { NatBlocks } from './snat/blocks.ts'
import type { StateSync } from './sync/sync.ts'

/** The counters of packet processing. */
export interface DeliveryCounters extends ResponderCounters {
  readonly packets: number
  readonly simulations: number
  readonly parked: number
  /** The number of packets that are waiting for flow state from other hosts. */
  readonly awaited: number
  /** The packets that the agent dropped, by reason label. Packets that flows drop are not included. */
  readonly drops: Readonly<Record<string, number>>
  /** The same counts by reason code. */
  readonly dropsByCode: Readonly<Partial<Record<Reason, number>>>
  readonly executeFailures: number
}

/** The start of a simulation. Without `port`, it starts at the ingress vport. */
export interface WalkStart {
  readonly port?: VirtualPort | undefined
  readonly generated?: boolean
  readonly unreachable?: Missing | undefined
  /** Whether the packet may wait for flow state. */
  readonly mayWait?: boolean
}

/** The start for a received packet, which may have overtaken its flow state. */
export const asReceived: WalkStart = { mayWait: true }

/** A packet that is being processed. The caller owns `key`. */
export interface PacketContext {
  readonly packet: Uint8Array
  readonly offload: Offload | undefined
  readonly key: FlowKey
  /** The port where its simulation starts, or undefined if its vport is unbound. */
  readonly start: string | undefined
  readonly generated: boolean
  readonly installable: boolean
  /** The deadline for waiting, or undefined if the packet has not waited yet. */
  readonly endsMs: number | undefined
}

/** Copies a packet for parking. Its simulation restarts at `start`. */
export function parkedOf(current: PacketContext, start: string, nowMs: number): ParkedPacket {
  const { packet, offload, key, generated, endsMs } = current
  return {
    packet: packet.slice(),
    offload: offload?.slice(),
    key: key.slice(),
    start,
    generated,
    endsMs: endsMs ?? nowMs + parkingLimits.waitMs,
  }
}

/** Wraps a generated frame that leaves through port `start`. Returns undefined if the frame is malformed. */
export function generatedPacket(
  frame: Uint8Array,
  start: string,
  nowMs: number,
): ParkedPacket | undefined {
  const key = createKey()
  if (!extractKey(frame, 0, key)) return undefined
  const endsMs = nowMs + parkingLimits.waitMs
  return { packet: frame, offload: undefined, key, start, generated: true, endsMs }
}

/** The dependencies of packet processing. */
export interface DeliveryDependencies {
  /** The connections of one container. */
  readonly portLimit: number
  readonly datapath: Datapath
  readonly topology: VirtualTopology
  readonly flows: FlowInstaller
  readonly points: Points
  readonly learning: Learning
  readonly sim: Simulation
  readonly states: StateSync
  readonly blocks: NatBlocks
  readonly now: () => number
}
