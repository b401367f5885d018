/** Connection lookup logic that the eBPF and Open vSwitch datapaths share. */
import {
  directedKeyOf,
  isOpening,
  type PacketConnection,
  reverseTuple,
} from '../packet/connection.ts'
import { areOppositeSides, bothFins, connectionFlags } from '../packet/connection-life.ts'
import { extractKey } from '../packet/extract.ts'
import { createKey, type FlowKey } from '../packet/flow-key.ts'
import type { ReplyVerdict, TrackedConnection } from './datapath.ts'

/** The state that every datapath stores for a connection. */
export interface KnownConnection {
  expiresMs: number
  mark: number
  flags: number
}

/** Returns the result of `checkReply` for a packet whose connection is `known`. */
export function judgeReply(
  known: KnownConnection | undefined,
  packet: PacketConnection,
  mark: number,
  nowMs: number,
): ReplyVerdict {
  if (known === undefined || !isLive(known, packet, nowMs) || !isReplyTo(known, packet))
    return 'other'
  if (isOpening(packet) && hasReplied(known)) return 'other'
  if (areOppositeSides(known.mark, mark)) return 'other'
  return known.mark === mark ? 'reply' : 'stale'
}

/** Returns whether a connection applies to a packet. A SYN replaces one that either side has closed. */
export function isLive(known: KnownConnection, packet: PacketConnection, nowMs: number): boolean {
  const isEnding = (known.flags & (bothFins | connectionFlags.reset)) !== 0
  return known.expiresMs >= nowMs && !(isOpening(packet) && isEnding)
}

/** Returns whether a connection has seen a reply. */
export function hasReplied({ flags }: KnownConnection): boolean {
  return (flags & connectionFlags.replied) !== 0
}

/** Returns whether a packet travels in the reply direction of its connection. */
export function isReplyTo({ flags }: KnownConnection, { isLow }: PacketConnection): boolean {
  return isLow !== ((flags & connectionFlags.lowBegan) !== 0)
}

/** Returns the original and reply keys of a `ct` connection, or undefined for a `track` connection. */
export function directedKeysOf({
  key,
  flags,
  translated,
}: Omit<TrackedConnection, 'leftMs'>): readonly [Uint32Array, Uint32Array] | undefined {
  if (translated === undefined) return undefined
  const isLow = (flags & connectionFlags.lowBegan) !== 0
  return [directedKeyOf(key, isLow), directedKeyOf(key, !isLow, reverseTuple(translated))]
}

/** Returns the flow key of a frame, without an ingress port. */
export function keyOfFrame(frame: Uint8Array): FlowKey {
  const flowKey = createKey()
  extractKey(frame, 0, flowKey)
  return flowKey
}
