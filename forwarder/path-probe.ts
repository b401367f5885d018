/**
 * Path MTU probing of tunnels. Each host is periodically sent a packet of its networks' MTU through the
 * tunnel, and acknowledges it. If the underlay silently drops that size, a binary search finds the largest
 * size that arrives, which is then reported to senders (simulator/router/link-mtu.ts).
 *
 *  idle ──▶ full size ── reply ──▶ idle
 *             └─ lost ─▶ minimum ── lost ──▶ down: no packets or no replies arrive
 *                           └─ reply ─▶ binary search ─▶ full size again ─▶ reduced MTU
 *
 * Probes share the transport of flow state messages (sync/link.ts) and are distinguished by their kind:
 *
 *    0       1       2               6       8
 *   +-------+-------+---------------+-------+------
 *   |version| kind  |    number     | size  | zeros, up to the size
 *   +-------+-------+---------------+-------+------
 */
import { readU8, readU32, writeU16, writeU32 } from '../packet/bytes.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import { valueAt } from '../values/lookup.ts'

/** The timers and sizes of probing. */
export const limits = {
  /** The interval between probes of a working path, and of a path that is down. */
  restMs: 25_000,
  silentRestMs: 5_000,
  /** The interval at which the hosts and their expected MTUs are recomputed. */
  lookMs: 5_000,
  /** The retransmission timeout, which doubles with each try. */
  retryMs: 250,
  /** The number of tries before a size counts as too large. */
  tries: 3,
  /** The smallest probe, which IPv4 guarantees (RFC 791). */
  least: 576,
  /** The expected MTU of a network without one. VXLAN over Ethernet supports it. */
  usual: 1450,
} as const

const version = 1
const kinds = { probe: 3, answer: 4 } as const
const headSize = 8

/** The state of the tunnel to a host. Sizes refer to the inner IP packet. */
export interface PathStatus {
  readonly host: string
  /** The expected MTU, which is the size of a full probe. */
  readonly promised: number
  /** The measured MTU if it is lower, and otherwise 0. */
  readonly mtu: number
  /** Whether no probe got a reply. */
  readonly isSilent: boolean
  /** Whether the first probe of the path, or one that `probeNow` has started, still lacks a result. */
  readonly isPending: boolean
}

/** The dependencies of probing. */
export interface PathProbeDependencies {
  /** Returns the expected MTU for each host that replies to probes. */
  promises(): ReadonlyMap<string, number>
  send(host: string, message: Uint8Array): void
  /** Reports the measured MTU to a host, or 0 if it is as expected. */
  found(host: string, mtu: number): void
  /** Reports that a tunnel has begun or ceased to count as down. */
  silenceChanged(): void
  /** Overrides `limits.restMs`. */
  readonly restMs?: number | undefined
}

interface Path {
  phase: 'full' | 'least' | 'halves' | 'again'
  promised: number
  /** The bounds of the search: a size that arrives, and one that does not. */
  low: number
  high: number
  /** The number, size and tries of the current probe. `tries` is 0 while the path is idle. */
  number: number
  size: number
  tries: number
  /** The sizes of the probes of the latest cycle that lack a reply, by number. */
  readonly unanswered: Map<number, number>
  dueMs: number
  mtu: number
  isSilent: boolean
  isPending: boolean
}

/** The probing state machine for all hosts. */
export class PathProbes {
  readonly #dependencies: PathProbeDependencies
  readonly #paths = new Map<string, Path>()
  readonly #restMs: number
  #number = 0
  #nextMs = 0
  #nextLookMs = 0

  constructor(dependencies: PathProbeDependencies) {
    this.#dependencies = dependencies
    this.#restMs = dependencies.restMs ?? limits.restMs
  }

  /** Returns the time of the next timer, or Infinity if there is no other host. */
  nextMs(): number {
    return this.#paths.size === 0 ? Number.POSITIVE_INFINITY : this.#nextMs
  }

  /** Periodically updates the set of hosts, which scans all ports. */
  refreshHosts(nowMs: number): void {
    if (nowMs < this.#nextLookMs) return
    this.#nextLookMs = nowMs + limits.lookMs
    const promises = this.#dependencies.promises()
    for (const [host, path] of this.#paths) {
      if (promises.get(host) !== path.promised) this.#setSilent(path, false)
      if (!promises.has(host)) this.#paths.delete(host)
    }
    for (const [host, promised] of promises) {
      const path = this.#paths.get(host)
      if (path?.promised === promised) continue
      this.#paths.set(host, {
        ...begun(promised, nowMs),
        mtu: path?.mtu ?? 0,
        unanswered: new Map(),
      })
      this.#nextMs = nowMs
    }
  }

  /** Updates the set of hosts at once. The silence of an agent that has stopped says nothing about its tunnel. */
  refreshHostsNow(nowMs: number): void {
    this.#nextLookMs = 0
    this.refreshHosts(nowMs)
  }

  /** Probes all hosts without waiting for their intervals. */
  probeNow(nowMs: number): void {
    this.refreshHostsNow(nowMs)
    for (const path of this.#paths.values()) {
      path.isPending = true
      if (path.tries === 0) path.dueMs = nowMs
    }
    this.#nextMs = nowMs
    this.tick(nowMs)
  }

  /** Sends the probes that are due. */
  tick(nowMs: number): void {
    if (nowMs < this.#nextMs) return
    this.#nextMs = Number.POSITIVE_INFINITY
    for (const [host, path] of this.#paths) {
      if (nowMs >= path.dueMs) this.#advance(host, path, nowMs)
      this.#nextMs = Math.min(this.#nextMs, path.dueMs)
    }
  }

  /** Handles a message from a host. Returns false if it is neither a probe nor a reply to one. */
  receive(host: string, message: Uint8Array, nowMs: number): boolean {
    if (!isProbing(message)) return false
    const number = readU32(message, 2)
    if (readU8(message, 1) === kinds.probe) {
      this.#dependencies.send(host, encode(kinds.answer, number, headSize, message.length))
      return true
    }
    const path = this.#paths.get(host)
    // A busy agent replies after the timeout. That still shows that the path carries the size.
    const size = path?.unanswered.get(number)
    if (path === undefined || size === undefined) return true
    path.unanswered.delete(number)
    this.#setSilent(path, false)
    if (size === path.promised) this.#conclude(host, path, 0, nowMs)
    else if (size === path.mtu) this.#conclude(host, path, size, nowMs)
    else if (path.tries > 0 && path.number === number) this.#arrived(host, path, nowMs)
    return true
  }

  status(): readonly PathStatus[] {
    return [...this.#paths].map(([host, { promised, mtu, isSilent, isPending }]) => ({
      host,
      promised,
      mtu,
      isSilent,
      isPending,
    }))
  }

  #setSilent(path: Path, isSilent: boolean): void {
    if (path.isSilent === isSilent) return
    path.isSilent = isSilent
    this.#dependencies.silenceChanged()
  }

  #advance(host: string, path: Path, nowMs: number): void {
    if (path.tries >= limits.tries) this.#lost(host, path, nowMs)
    else this.#send(host, path, nowMs)
  }

  #send(host: string, path: Path, nowMs: number): void {
    if (path.tries === 0) path.number = ++this.#number >>> 0
    if (path.phase === 'full') path.unanswered.clear()
    path.unanswered.set(path.number, path.size)
    path.dueMs = nowMs + limits.retryMs * 2 ** path.tries
    path.tries++
    this.#dependencies.send(host, encode(kinds.probe, path.number, path.size, path.size))
  }

  /** Handles the reply to a probe of the search. */
  #arrived(host: string, path: Path, nowMs: number): void {
    path.isPending = false
    path.low = path.size
    this.#halve(host, path, nowMs)
  }

  #lost(host: string, path: Path, nowMs: number): void {
    switch (path.phase) {
      case 'full':
        path.high = path.size
        // The previously measured size is the most likely to work.
        this.#try(host, path, 'least', path.mtu === 0 ? leastOf(path) : path.mtu, nowMs)
        return
      case 'least':
        if (path.size > leastOf(path)) {
          path.high = path.size
          this.#try(host, path, 'least', leastOf(path), nowMs)
        } else {
          this.#setSilent(path, true)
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

  /** Continues the binary search. The full size is tried once more before the MTU is reduced. */
  #halve(host: string, path: Path, nowMs: number): void {
    if (path.high - path.low > 1)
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
    // This can be a change even if `path.mtu` is equal, because a path is forgotten while its agent is down.
    this.#dependencies.found(host, mtu)
    path.mtu = mtu
    this.#rest(path, nowMs + this.#restMs)
  }

  #rest(path: Path, untilMs: number): void {
    Object.assign(path, begun(path.promised, untilMs), {
      mtu: path.mtu,
      isSilent: path.isSilent,
      isPending: false,
    })
  }
}

/**
 * Returns the expected MTU for each host that replies to probes: the largest MTU of the networks with ports
 * there.
 */
export function promisesOf({ peers, ports }: VirtualTopology): ReadonlyMap<string, number> {
  const promises = new Map<string, number>()
  // A host without networks is probed at the minimum size.
  for (const host of peers.tunnelPaths.keys())
    if (peers.isAlive(host)) promises.set(host, limits.least)
  if (promises.size === 0) return promises
  for (const port of ports.values()) {
    const known = port.kind === 'bridge' ? valueAt(promises, port.remote?.host) : undefined
    if (port.kind !== 'bridge' || port.remote === undefined || known === undefined) continue
    // A network may be older than the encryption. Its senders are notified of the lower limit.
    const most = port.remote.path?.encryptedMtu || Number.POSITIVE_INFINITY
    promises.set(port.remote.host, Math.max(known, Math.min(port.bridge.mtu || limits.usual, most)))
  }
  return promises
}

function leastOf({ promised }: Path): number {
  return Math.min(limits.least, promised)
}

/** Returns the initial state of a probe cycle that starts at `dueMs`. */
function begun(promised: number, dueMs: number): Omit<Path, 'unanswered'> {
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
    isPending: true,
  }
}

/** Returns whether a message on the flow state key is a probe or its reply. */
export function isProbing(message: Uint8Array): boolean {
  if (message.length < headSize || readU8(message, 0) !== version) return false
  const kind = readU8(message, 1)
  return kind === kinds.probe || kind === kinds.answer
}

/** Encodes a message of `length` bytes. In a reply, `size` is the received length of the probe. */
function encode(kind: number, number: number, length: number, size: number): Uint8Array {
  const message = new Uint8Array(Math.max(length, headSize))
  message[0] = version
  message[1] = kind
  writeU32(message, 2, number)
  writeU16(message, 6, size)
  return message
}
