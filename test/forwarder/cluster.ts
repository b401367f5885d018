/**
 * A simulated cluster in one process. Each host is a forwarder on a memory datapath. The tunnels cross a
 * network that loses, duplicates and delays packets. All hosts share one clock and one topology.
 */

import { Forwarder } from '../../forwarder/forwarder.ts'
import { isProbing } from '../../forwarder/path-probe.ts'
import { messageOf } from '../../forwarder/sync/link.ts'
import { formatIp } from '../../packet/address.ts'
import { readU32, writeU32 } from '../../packet/bytes.ts'
import { stateKey } from '../../simulator/device/tunnel-key.ts'
import type { Kind } from '../../topology/model.ts'
import type { ChangeBatch } from '../../topology/store/store.ts'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { seed } from '../effort.ts'
import { ClusterStore } from './cluster-store.ts'
import { LossyNetwork, type LossyOptions } from './lossy-network.ts'
import { type Item, put, Topology } from './world.ts'

/** A frame that left the overlay. */
export interface Delivered {
  readonly host: string
  /** The interface name, or the address of a tunnel endpoint that is not a host. */
  readonly interface: string
  readonly frame: Uint8Array
}

interface Host {
  readonly name: string
  readonly address: number
  readonly datapath: MemoryDatapath
  forwarder: Forwarder
  isDead: boolean
}

const tunnel = 'mt-vxlan'

/** The hosts, their store and their underlay. */
export class Cluster {
  readonly network: LossyNetwork
  readonly topology = new Topology()
  readonly store = new ClusterStore()
  readonly hosts: readonly Host[]
  readonly delivered: Delivered[] = []
  /** Selects the packets that the underlay drops in addition to the random loss. */
  isBlocked: (from: string, to: string, isState: boolean) => boolean = () => false
  /** The numbers of flow state messages and of other tunneled frames so far. */
  stateFrames = 0
  tunneled = 0
  #epoch = 1
  readonly #portConnectionLimit: number | undefined

  constructor(
    names: readonly string[],
    options: Partial<LossyOptions> = {},
    portConnectionLimit?: number,
    guard = false,
  ) {
    this.#portConnectionLimit = portConnectionLimit
    this.network = new LossyNetwork({ seed, loss: 0, repeat: 0, delayMs: 0, ...options })
    this.hosts = names.map((name, at) => {
      const datapath = new MemoryDatapath({ now: () => this.nowMs, guard })
      const forwarder = this.#start(name, datapath)
      return { name, address: 0xac10_0001 + at, datapath, forwarder, isDead: false }
    })
    for (const host of this.hosts) {
      this.network.deliver(host.name, (bytes) => this.#arrive(host, bytes))
      host.forwarder.adopt()
    }
    this.put(
      put('tunnelZone', { id: 'zone', encapsulation: 'vxlan' }),
      ...names.flatMap((id) => [
        put('host', { id, name: id }),
        put('hostAlive', { id, since: '2026-01-01T00:00:00Z' }),
      ]),
      ...this.hosts.map(({ name, address }) =>
        put('zoneMember', {
          id: `zone_${name}`,
          zone: 'zone',
          host: name,
          address: formatIp(address),
        }),
      ),
    )
    this.run(50)
  }

  get nowMs(): number {
    return 1_000_000 + this.network.nowMs
  }

  host(name: string): Host {
    const found = this.hosts.find((host) => host.name === name)
    if (found === undefined) throw new ReferenceError(`no host ${name}`)
    return found
  }

  put(...items: readonly Item[]): void {
    this.#apply(this.topology.put(...items))
  }

  remove(kind: Kind, id: string): void {
    this.#apply(this.topology.remove(kind, id))
  }

  /** Binds a port to the interface with the same name. */
  bind(port: string, host: string): void {
    const known = this.topology.get('binding', port)?.tunnelKey
    const tunnelKey = known ?? this.topology.list('binding').length + 1
    this.put(put('binding', { id: port, host, interface: port, tunnelKey }))
  }

  /**
   * Kills a host's agent, runs `meanwhile`, and starts a new agent on the same datapath. With `isRemembered`,
   * the old agent persists its connections first.
   */
  restart(name: string, meanwhile: () => void = () => undefined, isRemembered = false): void {
    const host = this.host(name)
    const [thenMs, pages] = [this.nowMs, isRemembered ? [...host.forwarder.statePages()] : []]
    host.isDead = true
    meanwhile()
    host.isDead = false
    host.forwarder = this.#start(name, host.datapath)
    this.store.restart(name)
    host.forwarder.apply(this.store.snapshotOf(name) ?? this.topology.snapshot())
    host.forwarder.adopt(isRemembered ? { pages, agoMs: this.nowMs - thenMs } : undefined)
  }

  /** Blocks all store updates and requests of a host until `reconnect`. */
  disconnect(name: string): void {
    this.store.disconnect(name, this.topology.snapshot())
  }

  reconnect(name: string): void {
    for (const batch of this.store.reconnect(name)) this.host(name).forwarder.apply(batch)
  }

  /** Injects a frame on an overlay port and processes its immediate effects. */
  send(port: string, frame: Uint8Array): void {
    const host = this.host(this.topology.get('binding', port)?.host ?? '')
    host.datapath.inject(port, frame)
    this.#pump()
  }

  /** Injects a frame and returns the frames that leave the overlay within `ms`. */
  exchange(port: string, frame: Uint8Array, ms = 20): Delivered[] {
    this.delivered.length = 0
    this.send(port, frame)
    this.run(ms)
    return this.delivered.splice(0)
  }

  /** Advances the clock. */
  run(ms: number, stepMs = 5): void {
    for (let left = ms; left > 0; left -= stepMs) {
      this.network.run(Math.min(stepMs, left))
      this.#pump()
      for (const { forwarder, isDead } of this.hosts) if (!isDead) forwarder.tick()
      this.#pump()
      for (const host of this.hosts) this.#publish(host)
    }
  }

  #start(name: string, datapath: MemoryDatapath): Forwarder {
    return new Forwarder({
      ...{ datapath, host: name, now: () => this.nowMs, epoch: this.#epoch++ },
      portConnectionLimit: this.#portConnectionLimit,
    })
  }

  /** Publishes a host's learned addresses and its health check results. */
  #publish({ name, forwarder, isDead }: Host): void {
    if (isDead) return
    for (const { member, status } of forwarder.takeHealth()) {
      const known = this.topology.get('poolMember', member)
      if (known !== undefined) this.put(put('poolMember', { ...known, status }))
    }
    for (const { kind, id, value } of forwarder.takeSharedUpdates()) {
      if (kind === 'natRequest') this.store.enqueue(name, id, value)
      if (kind === 'changedMac' || kind === 'natRequest') continue
      const known = this.topology.get(kind, id)
      // Like a real agent, skip values that the store already has.
      const isChanged = JSON.stringify(known) !== JSON.stringify(value)
      // The value always matches its kind, but the type system cannot express that.
      if (value !== undefined && isChanged) this.put({ kind, value } as Item)
      else if (value === undefined && known?.host === name) this.remove(kind, id)
    }
    for (const change of this.store.serve(name)) {
      if (change.kind !== 'natShare') continue
      if (change.value === undefined) this.remove('natShare', change.id)
      else this.put(put('natShare', change.value))
    }
  }

  #apply(batch: ChangeBatch): void {
    this.store.follow(batch)
    for (const { name, forwarder, isDead } of this.hosts)
      if (!isDead && this.store.reaches(name)) forwarder.apply(batch)
  }

  #pump(): void {
    for (const host of this.hosts) {
      while (!host.isDead && host.forwarder.round(64) > 0);
      for (const { port, frame, tunnel: header } of host.datapath.sent.splice(0)) {
        const name = host.datapath.ports().find(({ number }) => number === port)?.name ?? ''
        // Only frames on the tunnel port need the tunnel header.
        if (name === tunnel && header !== undefined) this.#encapsulate(host, header, frame)
        else this.delivered.push({ host: host.name, interface: name, frame })
      }
    }
  }

  #encapsulate(
    host: Host,
    { id, dst, src }: { readonly id: number; readonly dst: unknown; readonly src: unknown },
    frame: Uint8Array,
  ): void {
    const to = this.hosts.find(({ address }) => address === dst)
    if (id !== stateKey) this.tunneled++
    else if (!isProbing(messageOf(frame))) this.stateFrames++
    if (to === undefined && typeof dst === 'number')
      this.delivered.push({ host: host.name, interface: formatIp(dst), frame })
    if (to === undefined || src !== host.address) return
    if (this.isBlocked(host.name, to.name, id === stateKey)) return
    const bytes = new Uint8Array(8 + frame.length)
    writeU32(bytes, 0, id)
    writeU32(bytes, 4, host.address)
    bytes.set(frame, 8)
    this.network.send(to.name, bytes, id !== stateKey)
  }

  #arrive({ datapath }: Host, bytes: Uint8Array): void {
    const header = { id: readU32(bytes, 0), src: readU32(bytes, 4) }
    if (datapath.ports().some(({ name }) => name === tunnel))
      datapath.inject(tunnel, bytes.slice(8), header)
  }
}
