/**
 * Finds out what the ways to other hosts carry. Now and then each gets a packet as large as its networks
 * promise, through the tunnel that theirs take; the receiver says that it came. Where a switch on the way
 * drops such packets in silence, smaller ones are tried until the largest that arrives is found: that is
 * what senders are told from then on (simulator/link-mtu.ts).
 *
 *   rest ──▶ full size ── answered ──▶ rest
 *              └─ lost ─▶ smallest ── lost ──▶ silent: nothing arrives, or no answer comes back
 *                            └─ answered ─▶ halves between both ─▶ full size once more ─▶ narrow
 *
 * The messages go beside those of flow state (sync/link.ts) and are told from them by their kind:
 *
 *    0       1       2               6       8
 *   +-------+-------+---------------+-------+------
 *   |version| kind  |    number     | size  | zeros, up to the size
 *   +-------+-------+---------------+-------+------
 */
import { readU8, readU32, writeU16, writeU32 } from '../packet/bytes.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'

export const limits = {
  /** Between two looks at a way, and after one that found it silent. */
  restMs: 25_000,
  silentRestMs: 5_000,
  /** How often hosts, and what networks promise, are looked at. */
  lookMs: 5_000,
  /** Before a packet is sent again; doubles each time. */
  retryMs: 250,
  /** How often each size is sent before it counts as too large. */
  tries: 3,
  /** Bytes of the smallest packet that is tried: IPv4 promises that much (RFC 791). */
  least: 576,
  /** What counts as promised where a network says nothing: VXLAN over Ethernet carries it. */
  usual: 1450,
} as const

const version = 1
const kinds = { probe: 3, answer: 4 } as const
const headSize = 8

/** What is known of the way to a host. Sizes are those of the largest IP packet inside the tunnel. */
export interface PathStatus {
  readonly host: string
  /** What networks promise; packets of that size are tried. */
  readonly promised: number
  /** What arrives where that is less; 0 while the promise is kept, or nothing is known. */
  readonly mtu: number
  /** Nothing that was sent was answered. */
  readonly isSilent: boolean
}

/** What probing needs to know and to do. */
export interface PathWorld {
  /** Hosts that answer probes, and what their networks promise. */
  promises(): ReadonlyMap<string, number>
  send(host: string, message: Uint8Array): void
  /** Says what the way to a host carries, 0 for all that is promised. */
  found(host: string, mtu: number): void
  /** Replaces `limits.restMs`. */
  readonly restMs?: number | undefined
}

interface Path {
  phase: 'full' | 'least' | 'halves' | 'again'
  promised: number
  /** What arrives, and what does not. */
  low: number
  high: number
  /** The probe under way: its number, size, how often it was sent. 0 tries while resting. */
  number: number
  size: number
  tries: number
  dueMs: number
  mtu: number
  isSilent: boolean
}

export class PathProbes {
  readonly #world: PathWorld
  readonly #paths = new Map<string, Path>()
  readonly #restMs: number
  #number = 0
  #nextMs = 0
  #nextLookMs = 0

  constructor(world: PathWorld) {
    this.#world = world
    this.#restMs = world.restMs ?? limits.restMs
  }

  /** When something is due here next; Infinity when no other host is known. */
  nextMs(): number {
    return this.#paths.size === 0 ? Number.POSITIVE_INFINITY : this.#nextMs
  }

  /** Finds new hosts and forgets those that are gone, when it is time: all ports are looked at. */
  look(nowMs: number): void {
    if (nowMs < this.#nextLookMs) return
    this.#nextLookMs = nowMs + limits.lookMs
    const promises = this.#world.promises()
    for (const host of this.#paths.keys()) if (!promises.has(host)) this.#paths.delete(host)
    for (const [host, promised] of promises) {
      const path = this.#paths.get(host)
      if (path?.promised === promised) continue
      this.#paths.set(host, { ...begun(promised, nowMs), mtu: path?.mtu ?? 0 })
      this.#nextMs = nowMs
    }
  }

  /** Sends what is due. */
  tick(nowMs: number): void {
    if (nowMs < this.#nextMs) return
    this.#nextMs = Number.POSITIVE_INFINITY
    for (const [host, path] of this.#paths) {
      if (nowMs >= path.dueMs) this.#goOn(host, path, nowMs)
      this.#nextMs = Math.min(this.#nextMs, path.dueMs)
    }
  }

  /** Takes a message from a host; false when it is no probe and no answer to one. */
  receive(host: string, message: Uint8Array, nowMs: number): boolean {
    if (!isProbing(message)) return false
    const number = readU32(message, 2)
    if (readU8(message, 1) === kinds.probe) {
      this.#world.send(host, encode(kinds.answer, number, headSize, message.length))
      return true
    }
    const path = this.#paths.get(host)
    if (path !== undefined && path.tries > 0 && path.number === number)
      this.#arrived(host, path, nowMs)
    return true
  }

  status(): readonly PathStatus[] {
    return [...this.#paths].map(([host, { promised, mtu, isSilent }]) => ({
      host,
      promised,
      mtu,
      isSilent,
    }))
  }

  #goOn(host: string, path: Path, nowMs: number): void {
    if (path.tries >= limits.tries) this.#lost(host, path, nowMs)
    else this.#send(host, path, nowMs)
  }

  #send(host: string, path: Path, nowMs: number): void {
    if (path.tries === 0) path.number = ++this.#number >>> 0
    path.dueMs = nowMs + limits.retryMs * 2 ** path.tries
    path.tries++
    this.#world.send(host, encode(kinds.probe, path.number, path.size, path.size))
  }

  #arrived(host: string, path: Path, nowMs: number): void {
    path.isSilent = false
    switch (path.phase) {
      case 'full':
      case 'again':
        this.#conclude(host, path, 0, nowMs)
        return
      case 'least':
      case 'halves':
        path.low = path.size
        this.#halve(host, path, nowMs)
    }
  }

  #lost(host: string, path: Path, nowMs: number): void {
    switch (path.phase) {
      case 'full':
        path.high = path.size
        // What arrived lately is likely to arrive still.
        this.#try(host, path, 'least', path.mtu === 0 ? leastOf(path) : path.mtu, nowMs)
        return
      case 'least':
        if (path.size > leastOf(path)) {
          path.high = path.size
          this.#try(host, path, 'least', leastOf(path), nowMs)
        } else {
          path.isSilent = true
          this.#rest(path, nowMs + Math.min(limits.silentRestMs, this.#restMs))
        }
        return
      case 'halves':
        path.high = path.size
        this.#halve(host, path, nowMs)
        return
      case 'again':
        this.#conclude(host, path, path.low, nowMs)
    }
  }

  /** Tries what lies between; a promise that seems broken is tried once more. */
  #halve(host: string, path: Path, nowMs: number): void {
    if (path.low === path.mtu) this.#conclude(host, path, path.mtu, nowMs)
    else if (path.high - path.low > 1)
      this.#try(host, path, 'halves', Math.floor((path.low + path.high) / 2), nowMs)
    else this.#try(host, path, 'again', path.promised, nowMs)
  }

  #try(host: string, path: Path, phase: Path['phase'], size: number, nowMs: number): void {
    path.phase = phase
    path.size = size
    path.tries = 0
    this.#send(host, path, nowMs)
    this.#nextMs = Math.min(this.#nextMs, path.dueMs)
  }

  #conclude(host: string, path: Path, mtu: number, nowMs: number): void {
    if (path.mtu !== mtu) this.#world.found(host, mtu)
    path.mtu = mtu
    this.#rest(path, nowMs + this.#restMs)
  }

  #rest(path: Path, untilMs: number): void {
    Object.assign(path, begun(path.promised, untilMs), {
      mtu: path.mtu,
      isSilent: path.isSilent,
    })
  }
}

/** What networks promise of the ways to other hosts that answer: the largest MTU of those with ports there. */
export function promisesOf({ peers, ports }: VirtualTopology): ReadonlyMap<string, number> {
  const promises = new Map<string, number>()
  // Without a network there is nothing that could be too large.
  for (const host of peers.ways.keys())
    if (peers.answersProbes(host)) promises.set(host, limits.least)
  if (promises.size === 0) return promises
  for (const port of ports.values()) {
    const known = port.kind === 'bridge' ? promises.get(port.remote?.host ?? '') : undefined
    if (port.kind !== 'bridge' || port.remote === undefined || known === undefined) continue
    promises.set(port.remote.host, Math.max(known, port.bridge.mtu || limits.usual))
  }
  return promises
}

function leastOf({ promised }: Path): number {
  return Math.min(limits.least, promised)
}

/** A look at a way that begins at a time. */
function begun(promised: number, dueMs: number): Path {
  return {
    phase: 'full',
    promised,
    low: 0,
    high: promised,
    number: 0,
    size: promised,
    tries: 0,
    dueMs,
    mtu: 0,
    isSilent: false,
  }
}

function isProbing(message: Uint8Array): boolean {
  if (message.length < headSize || readU8(message, 0) !== version) return false
  const kind = readU8(message, 1)
  return kind === kinds.probe || kind === kinds.answer
}

/** A message of `length` bytes; in an answer `size` is what the probe had when it came. */
function encode(kind: number, number: number, length: number, size: number): Uint8Array {
  const message = new Uint8Array(Math.max(length, headSize))
  message[0] = version
  message[1] = kind
  writeU32(message, 2, number)
  writeU16(message, 6, size)
  return message
}
