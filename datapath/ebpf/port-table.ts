/**
 * The vports: interfaces that run the port program. A vport's number is its interface index.
 *
 * The table follows the kernel's link events. `peerOf` and `noteSource` are on the path of a packet, and make no
 * request to the kernel, because a request waits for the kernel's lock on interfaces.
 */
import { release, version } from 'node:os'
import createDebug from 'debug'
import { isGroupMac } from '../../packet/address.ts'
import { contains } from '../../values/lookup.ts'
import { DatapathError, type Vport } from '../datapath.ts'
import type { HostEvent, MonitoredLinks } from '../link.ts'
import { borrow, isOwn, restore } from '../linux/interface-restore.ts'
import { countsPeerRedirects } from '../linux/kernel-version.ts'
import { NetlinkError, type NetlinkSocket } from '../linux/netlink.ts'
import {
  disableIpv6,
  disableLro,
  hasXdpProgram,
  raiseLink,
  readPeerMac,
} from '../linux/rtnetlink.ts'
import type { ExistingPort } from './adopt.ts'
import { attach, detach, findAttached, isPreempted, type Loaded, promote } from './attach.ts'
import type { BpfMap } from './bpf.ts'
import { portState } from './layout.ts'
import type { Programs } from './load.ts'
import { listTcx } from './tcx.ts'

const debug = createDebug('midonet:datapath')

interface Port {
  readonly vport: Vport
  /** The MAC address of a veth's peer in another network namespace. */
  peer: number | undefined
  /** The time from which a packet's source address may cause another query of `peer`. */
  requeryFromMs: number
  /** The upcalls that the agent has dropped. */
  dropped: number
}

/** The interval between promotions to tcx, which limits them to 1% of the time. */
const promotePauseMs = 1_000
/** Keeps a port with constantly changing source addresses from occupying the agent. */
const requeryMs = 10_000
/** The most peers that one call of `readPeers` queries. */
const peersPerRead = 32
/**
 * The checks for programs that other software has detached, which causes no event. A check covers at least
 * `leastPorts`, and `checks` of them cover all ports.
 */
const verify = { everyMs: 5_000, leastPorts: 64, checks: 9 } as const
const canRedirectToPeer = countsPeerRedirects(release(), version())
/** The rtnetlink kinds of interfaces whose packets carry tunnel metadata. */
const tunnelKinds: ReadonlySet<string> = new Set(['vxlan', 'geneve', 'gretap'])

/** The dependencies of the table. */
export interface PortTableDependencies {
  readonly links: NetlinkSocket
  readonly monitor: MonitoredLinks
  readonly name: string
  readonly promoteAfterMs: number
  readonly programs: Programs
  /** The upcall limits of each port. A port without an entry makes no upcalls. */
  readonly ports: BpfMap
  /** Called when the result of `peerOf` has changed. */
  readonly onPeerChange: (port: number) => void
}

/** Attaches and detaches ports, and tracks their veth peers. */
export class PortTable {
  readonly #dependencies: PortTableDependencies
  readonly #ports = new Map<number, Port>()
  #list: readonly Vport[] | undefined
  /** The ports whose peer may have changed. */
  readonly #stalePeers = new Set<number>()
  /** The ports that may still use a filter, oldest first, with the time at which each was added. */
  readonly #unpromoted = new Map<number, number>()
  /** The agent's own interfaces on which a foreign program runs first. Those of the host keep their filters. */
  readonly preempted = new Set<number>()
  #nextPromotionMs = 0
  #nextVerifyMs = 0
  /** The ports that the current round of checks has not reached yet. */
  #unverified: number[] = []

  constructor(dependencies: PortTableDependencies) {
    this.#dependencies = dependencies
    dependencies.monitor.watch((events) => {
      for (const event of events) this.#follow(event)
    })
  }

  /** Whether `readPeers` has work to do. */
  get hasStalePeers(): boolean {
    return this.#stalePeers.size > 0
  }

  /** Attaches an interface. @throws DatapathError `ENODEV` */
  add(interfaceName: string): Vport {
    const index = this.#dependencies.monitor.find(interfaceName)?.index
    if (index === undefined)
      throw new DatapathError(
        'ENODEV',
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
    if (!this.#forget(number)) return
    const { links, name, ports } = this.#dependencies
    detach(links, number, name)
    restore(links, number)
    ports.keyWords[0] = number
    ports.remove()
  }

  /** Returns the ports that still work, as the same array until they change. */
  list(): readonly Vport[] {
    this.#dependencies.monitor.deliver()
    this.#forgetDetached()
    this.#list ??= [...this.#ports.values()].map(({ vport }) => vport)
    return this.#list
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
    const { links, name, promoteAfterMs } = this.#dependencies
    if (now - since < promoteAfterMs) return
    this.#unpromoted.delete(index)
    const interfaceName = this.#ports.get(index)?.vport.name ?? ''
    const place = { index, interfaceName, direction: 'ingress' } as const
    try {
      const done = promote(links, place, name, this.#programOf(index))
      if (done) this.#nextPromotionMs = performance.now() + promotePauseMs
    } catch (error) {
      // The filter keeps working.
      if (!(error instanceof NetlinkError || error instanceof DatapathError)) throw error
      debug('cannot promote port %s to tcx: %s', interfaceName, error.message)
    }
  }

  /** Returns the MAC address of a port's peer if packets can be redirected straight to it. */
  peerOf(number: number): number | undefined {
    return this.#ports.get(number)?.peer
  }

  /**
   * Schedules a query of the peer's address if a packet has another source address. A change inside a container
   * causes no event. The packet itself proves nothing, because a bridge or router behind the port forwards frames
   * with other addresses.
   */
  noteSource(number: number, source: number): void {
    const port = this.#ports.get(number)
    if (port?.peer === undefined || port.peer === source || isGroupMac(source)) return
    const now = performance.now()
    if (now < port.requeryFromMs) return
    port.requeryFromMs = now + requeryMs
    this.#stalePeers.add(number)
  }

  /** Queries some of the peers that may have changed. Call it while no packet waits. */
  readPeers(): void {
    let left = peersPerRead
    for (const number of this.#stalePeers) {
      if (left-- === 0) return
      this.#stalePeers.delete(number)
      this.#setPeer(number, this.#readPeer(number))
    }
  }

  /** Counts an upcall that the agent has dropped. */
  countDrop(number: number): void {
    const port = this.#ports.get(number)
    if (port !== undefined) port.dropped++
  }

  /** Returns the number of lost upcalls of each port that has any. */
  losses(): ReadonlyMap<number, number> {
    const losses = new Map<number, number>()
    for (const { keys, values, count } of this.#dependencies.ports.batches())
      for (let at = 0; at < count; at++) {
        const number = keys.words[at] ?? 0
        const inKernel = values.view.getUint32(at * portState.size + portState.lost, true)
        const lost = inKernel + (this.#ports.get(number)?.dropped ?? 0)
        if (lost > 0) losses.set(number, lost)
      }
    return losses
  }

  #follow(event: HostEvent): void {
    if (event.kind === 'lost') for (const index of [...this.#ports.keys()]) this.#compare(index)
    if (event.kind === 'link') this.#compare((event.link ?? event.before)?.index ?? 0)
  }

  /** Compares a port with its link as it is now, which may be newer than the event. */
  #compare(index: number): void {
    if (!this.#ports.has(index)) return
    const link = this.#dependencies.monitor.at(index)
    // The kernel removes a program together with its interface.
    if (link === undefined) this.remove(index)
    // The owner of a tunnel adds it again, which sets it up.
    else if (!link.up && contains(tunnelKinds, link.kind)) this.#forget(index)
    else if (!link.peerElsewhere) this.#setPeer(index, undefined)
    // A runtime sets the address before it sets the peer up.
    else if (link.carrier === true) this.#stalePeers.add(index)
  }

  #setPeer(number: number, peer: number | undefined): void {
    const port = this.#ports.get(number)
    if (port === undefined || port.peer === peer) return
    port.peer = peer
    this.#dependencies.onPeerChange(number)
  }

  #forget(number: number): boolean {
    if (!this.#ports.delete(number)) return false
    this.#list = undefined
    this.preempted.delete(number)
    this.#stalePeers.delete(number)
    this.#unpromoted.delete(number)
    return true
  }

  /** Forgets ports without a program, so that their owner adds them again. */
  #forgetDetached(): void {
    const now = performance.now()
    if (now < this.#nextVerifyMs) return
    this.#nextVerifyMs = now + verify.everyMs
    if (this.#unverified.length === 0) this.#unverified = [...this.#ports.keys()]
    const count = Math.max(verify.leastPorts, Math.ceil(this.#ports.size / verify.checks))
    for (const index of this.#unverified.splice(0, count))
      try {
        this.#verify(index)
      } catch (error) {
        // The interface is gone, and its event follows.
        if (!(error instanceof NetlinkError)) throw error
      }
  }

  #verify(index: number): void {
    const { links, name, programs } = this.#dependencies
    const vport = this.#ports.get(index)?.vport
    this.preempted.delete(index)
    if (vport === undefined) return
    // Most ports run the current program first with tcx, which one system call shows.
    const isFirst = listTcx(index, 'ingress')?.[0] === programs.port.id
    if (!isFirst && findAttached(links, index, name) === undefined) this.#forget(index)
    else if (!isOwn(vport.name)) return
    else if (hasXdpProgram(links, index) || (!isFirst && isPreempted(links, index, name)))
      this.preempted.add(index)
  }

  #take(index: number, interfaceName: string): Vport {
    const { links, name } = this.#dependencies
    borrow(links, index, interfaceName, true)
    disableIpv6(interfaceName)
    const vport = this.#remember(index, interfaceName)
    try {
      attach(links, { index, interfaceName, direction: 'ingress' }, name, this.#programOf(index))
      if (!isOwn(interfaceName)) disableLro(interfaceName)
      raiseLink(links, index)
    } catch (error) {
      this.remove(index)
      throw error
    }
    return vport
  }

  /** Returns the program for an interface. Tunnels have a separate program. */
  #programOf(index: number): Loaded {
    const { monitor, programs } = this.#dependencies
    return contains(tunnelKinds, monitor.at(index)?.kind) ? programs.tunnel : programs.port
  }

  #remember(index: number, name: string): Vport {
    const { ports } = this.#dependencies
    ports.keyWords[0] = index
    for (let at = 0; at < portState.size; at += 4) ports.valueView.setUint32(at, 0)
    ports.update()
    const vport = { number: index, name }
    this.#unpromoted.delete(index)
    this.#unpromoted.set(index, performance.now())
    this.#ports.set(index, { vport, peer: this.#readPeer(index), requeryFromMs: 0, dropped: 0 })
    this.#list = undefined
    return vport
  }

  #isAttached(index: number): boolean {
    const { links, name, programs } = this.#dependencies
    // Most ports run the current program with tcx, which one system call shows.
    if (listTcx(index, 'ingress')?.includes(programs.port.id) === true) return true
    return findAttached(links, index, name) !== undefined
  }

  #readPeer(index: number): number | undefined {
    const { links, monitor } = this.#dependencies
    if (!canRedirectToPeer || monitor.at(index)?.peerElsewhere !== true) return undefined
    try {
      return readPeerMac(links, index)
    } catch (error) {
      // The peer is gone or its namespace is inaccessible, so direct redirection is not used.
      if (!(error instanceof NetlinkError)) throw error
      return undefined
    }
  }
}
