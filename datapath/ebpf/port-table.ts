/** The vports: interfaces that run the port program. A vport's number is its interface index. */
import createDebug from 'debug'
import { isGroupMac } from '../../packet/address.ts'
import { DatapathError, type Vport } from '../datapath.ts'
import { borrow, restore } from '../linux/interface-restore.ts'
import { NetlinkError, type NetlinkSocket } from '../linux/netlink.ts'
import { disableIpv6, raiseLink, readLink, readPeerMac } from '../linux/rtnetlink.ts'
import { errnoName, interfaceIndex, interfaceName } from '../linux/syscall.ts'
import type { ExistingPort } from './adopt.ts'
import { attach, detach, findAttached, type Loaded, promote } from './attach.ts'
import type { BpfMap } from './bpf.ts'
import type { Programs } from './load.ts'

const debug = createDebug('midonet:datapath')

interface Port {
  readonly vport: Vport
  /** Whether the peer was in another network namespace at `queriedAt`. */
  isPeerElsewhere: boolean
  queriedAt: number
  /** The peer's MAC address, as the kernel reported it at `learnedAt`. */
  peer: number | undefined
  learnedAt: number
}

/** The interval between promotions to tcx, which limits them to 1% of the time. */
const promotePauseMs = 1_000
/** The minimum interval between queries for the namespace of a port's peer. */
const requeryMs = 100
/** Keeps a port with constantly changing source addresses from occupying the agent. */
const learnAgainMs = 10_000
/** The interval and the size of a check for programs that other software has detached. */
const verifyMs = 5_000
const portsPerVerify = 256
/** The rtnetlink kinds of interfaces whose packets carry tunnel metadata. */
const tunnelKinds: ReadonlySet<string> = new Set(['vxlan', 'geneve', 'gretap'])

/** Attaches and detaches ports, and tracks their veth peers. */
export class PortTable {
  readonly #links: NetlinkSocket
  readonly #name: string
  readonly #programs: Programs
  /** The upcall rate limit of each port. A port without an entry makes no upcalls. */
  readonly #limits: BpfMap
  readonly #ports = new Map<number, Port>()
  #moved = new Set<number>()
  /** The ports that may still use a filter, oldest first, with the time at which each was added. */
  readonly #unpromoted = new Map<number, number>()
  readonly #promoteAfterMs: number
  #nextPromotionMs = 0
  #nextVerifyMs = 0
  /** The ports that the current round of checks has not reached yet. */
  #unverified: number[] = []

  constructor(parts: {
    readonly links: NetlinkSocket
    readonly name: string
    readonly promoteAfterMs: number
    readonly programs: Programs
    readonly ports: BpfMap
  }) {
    this.#links = parts.links
    this.#name = parts.name
    this.#promoteAfterMs = parts.promoteAfterMs
    this.#programs = parts.programs
    this.#limits = parts.ports
  }

  /** Attaches an interface. @throws DatapathError `ENODEV` */
  add(interfaceName: string): Vport {
    const index = interfaceIndex(interfaceName)
    if (index < 0)
      throw new DatapathError(
        errnoName(-index),
        `interface ${interfaceName} does not exist: create it first`,
      )
    const known = this.#ports.get(index)
    try {
      // A port whose program was removed externally is attached again.
      if (known?.vport.name === interfaceName && this.#isAttached(index)) return known.vport
      return this.#take(index, interfaceName)
    } catch (error) {
      if (!(error instanceof NetlinkError)) throw error
      throw new DatapathError(error.code, error.message, { cause: error })
    }
  }

  /** Adopts a port of a previous agent. A port that already runs the right program is left alone. */
  adopt({ index, name, usesAdoptedMaps, programId }: ExistingPort): void {
    try {
      if (usesAdoptedMaps && programId === this.#programOf(index).id) this.#remember(index, name)
      else this.#take(index, name)
    } catch (error) {
      // An interface can disappear at any time. Any other failure will be reported by `add`.
      if (!(error instanceof NetlinkError || error instanceof DatapathError)) throw error
      debug('cannot adopt port %s: %s', name, error.message)
    }
  }

  remove(number: number): void {
    if (!this.#ports.delete(number)) return
    this.#moved.delete(number)
    this.#unpromoted.delete(number)
    detach(this.#links, number, this.#name)
    restore(this.#links, number)
    this.#limits.keyWords[0] = number
    this.#limits.remove()
  }

  /** Returns the ports that still work. The kernel removes a program together with its interface. */
  list(): readonly Vport[] {
    this.#forgetDetached()
    for (const number of this.#ports.keys())
      if (interfaceName(number) === undefined) this.remove(number)
    return [...this.#ports.values()].map(({ vport }) => vport)
  }

  /**
   * Promotes the oldest filter port to tcx if it is due. Promotion takes about 10 ms. Deferring it keeps that
   * out of container startup and skips it for short-lived containers.
   */
  promoteOne(): void {
    if (this.#unpromoted.size === 0) return
    const now = performance.now()
    const [oldest] = this.#unpromoted
    if (oldest === undefined || now < this.#nextPromotionMs) return
    const [index, since] = oldest
    if (now - since < this.#promoteAfterMs) return
    this.#unpromoted.delete(index)
    const interfaceName = this.#ports.get(index)?.vport.name ?? ''
    const place = { index, interfaceName, direction: 'ingress' } as const
    try {
      const done = promote(this.#links, place, this.#name, this.#programOf(index))
      if (done) this.#nextPromotionMs = performance.now() + promotePauseMs
    } catch (error) {
      // The filter keeps working.
      if (!(error instanceof NetlinkError || error instanceof DatapathError)) throw error
      debug('cannot promote port %s to tcx: %s', interfaceName, error.message)
    }
  }

  /** Returns the MAC address of a port's peer if packets can be redirected straight to it. */
  peerOf(number: number): number | undefined {
    const port = this.#ports.get(number)
    if (port === undefined) return undefined
    const now = performance.now()
    if (now - port.queriedAt >= requeryMs) {
      const isElsewhere = this.#ask(number)
      if (isElsewhere !== port.isPeerElsewhere) this.#moved.add(number)
      port.isPeerElsewhere = isElsewhere
      port.queriedAt = now
    }
    return port.isPeerElsewhere ? port.peer : undefined
  }

  /**
   * Queries the peer's address when a packet has an unknown source address. The packet itself proves nothing,
   * because a bridge or router behind the port forwards frames with other addresses.
   */
  learn(number: number, source: number): void {
    const port = this.#ports.get(number)
    if (port === undefined || port.peer === source || isGroupMac(source)) return
    const now = performance.now()
    if (port.learnedAt > 0 && now - port.learnedAt < learnAgainMs) return
    port.learnedAt = now
    const peer = this.#readPeer(number)
    if (peer === port.peer) return
    port.peer = peer
    this.#moved.add(number)
  }

  /** Returns the ports whose peer information has changed since the last call. */
  takeMoved(): ReadonlySet<number> {
    const moved = this.#moved
    if (moved.size > 0) this.#moved = new Set()
    return moved
  }

  /** Forgets ports without a program, and tunnels that are down, so that their owner adds them again. */
  #forgetDetached(): void {
    const now = performance.now()
    if (now < this.#nextVerifyMs) return
    this.#nextVerifyMs = now + verifyMs
    if (this.#unverified.length === 0) this.#unverified = [...this.#ports.keys()]
    for (const index of this.#unverified.splice(0, portsPerVerify))
      try {
        const link = this.#ports.has(index) ? readLink(this.#links, index) : undefined
        if (link === undefined) continue
        if (this.#isAttached(index) && (link.up || !tunnelKinds.has(link.kind ?? ''))) continue
        this.#ports.delete(index)
        this.#unpromoted.delete(index)
      } catch (error) {
        // The interface is gone, which `list` detects.
        if (!(error instanceof NetlinkError)) throw error
      }
  }

  #take(index: number, interfaceName: string): Vport {
    borrow(this.#links, index, interfaceName, true)
    disableIpv6(interfaceName)
    const vport = this.#remember(index, interfaceName)
    try {
      const place = { index, interfaceName, direction: 'ingress' } as const
      attach(this.#links, place, this.#name, this.#programOf(index))
      raiseLink(this.#links, index)
    } catch (error) {
      this.remove(index)
      throw error
    }
    return vport
  }

  /** Returns the program for an interface. Tunnels have a separate program. */
  #programOf(index: number): Loaded {
    const isTunnel = tunnelKinds.has(readLink(this.#links, index)?.kind ?? '')
    return isTunnel ? this.#programs.tunnel : this.#programs.port
  }

  #remember(index: number, name: string): Vport {
    this.#limits.keyWords[0] = index
    this.#limits.valueView.setBigUint64(0, 0n, true)
    this.#limits.update()
    const vport = { number: index, name }
    this.#unpromoted.delete(index)
    this.#unpromoted.set(index, performance.now())
    this.#ports.set(index, {
      vport,
      isPeerElsewhere: this.#ask(index),
      queriedAt: performance.now(),
      peer: undefined,
      learnedAt: 0,
    })
    return vport
  }

  #isAttached(index: number): boolean {
    return findAttached(this.#links, index, this.#name) !== undefined
  }

  #readPeer(index: number): number | undefined {
    try {
      return readPeerMac(this.#links, index)
    } catch (error) {
      // The peer is gone or its namespace is inaccessible, so direct redirection is not used.
      if (!(error instanceof NetlinkError)) throw error
      return undefined
    }
  }

  #ask(index: number): boolean {
    try {
      return readLink(this.#links, index)?.peerElsewhere === true
    } catch {
      // The interface is gone, which `list` will detect.
      return false
    }
  }
}
