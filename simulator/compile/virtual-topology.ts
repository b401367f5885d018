/**
 * The forwarder's compiled copy of the topology. Devices refer to each other directly, addresses are numbers,
 * and tags and actions are precomputed.
 *
 * It applies the store's batches in order. Within a batch, removals precede additions, so an address can move
 * between ports in one batch.
 */

import { parseIp, parseMac } from '../../packet/address.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { inPort, tunnelId, tunnelSrc } from '../../packet/key-fields.ts'
import { metadataPortId } from '../../topology/metadata.ts'
import type { Binding, BridgePort, LearnedRoute, Port, Route } from '../../topology/model.ts'
import type { Change, ChangeBatch } from '../../topology/store/store.ts'
import { valueAt } from '../../values/lookup.ts'
import type {
  Filtered,
  VirtualBridge,
  VirtualBridgePort,
  VirtualPort,
  VirtualRouter,
  VirtualRouterPort,
} from '../device/device.ts'
import { Origins } from '../device/origins.ts'
import type { TunnelEnd } from '../device/remote.ts'
import { FlowState } from '../state/flow-state.ts'
import { Zones } from '../state/zones.ts'
import { type Tag, vportTag } from '../table/tag.ts'
import { Balancers } from './balancer.ts'
import { forgetLearned, forgetNeighborsBehind, joinBridge, leaveBridge } from './bridge-ports.ts'
import { Policies } from './chain.ts'
import {
  compileBridge,
  compileBridgePort,
  compileFilters,
  compileRouter,
  compileRouterPort,
  isSameDevice,
  wordsOf,
} from './compile.ts'
import { Containers } from './container.ts'
import { DhcpServices } from './dhcp.ts'
import { DnsClients } from './dns-client.ts'
import * as learned from './learned.ts'
import { addAddress6, removeAddress6 } from './learned.ts'
import { Mirrors } from './mirror.ts'
import { Mtus } from './mtu.ts'
import { NatShares } from './nat-share.ts'
import { Peers } from './peer.ts'
import { PortPolicies } from './port-policy.ts'
import { QosPolicies } from './qos.ts'
import { RemoteLearned } from './remote-learned.ts'
import { PortRoles } from './role.ts'
import { addLocalRoutes, ConfiguredRoutes, removeRoutes } from './route.ts'
import { isSpeakerName, nameSpeakers, portNamed, Speakers } from './speaker.ts'
import { Traces } from './trace.ts'
import { Vteps } from './vtep.ts'
import { compileVm } from './workload.ts'

type ChangeOf<K extends Change['kind']> = Extract<Change, { kind: K }>

/** The consequences of a batch: the tags to invalidate and the bindings to update. */
export interface TopologyChange {
  readonly tags: readonly Tag[]
  /** The ids of the ports whose binding on this host was added, removed or changed. */
  readonly bindings: readonly string[]
  /** The batch, with the bindings of routing daemons renamed. */
  readonly changes: readonly Change[]
}

/** All compiled devices of one host, with their flow state. */
export class VirtualTopology {
  readonly host: string
  readonly bridges = new Map<string, VirtualBridge>()
  readonly routers = new Map<string, VirtualRouter>()
  readonly ports = new Map<string, VirtualPort>()
  /** This host's bindings by port id. */
  readonly bindings = new Map<string, Binding>()
  readonly policies = new Policies((id) => this.ports.get(id))
  readonly state = new FlowState()
  readonly zones = new Zones(this.state, this.policies.memberships)
  readonly origins = new Origins()
  readonly qos = new QosPolicies()
  readonly traces = new Traces()
  readonly #mtus = new Mtus()
  readonly #dhcp = new DhcpServices()
  readonly #mirrors = new Mirrors()
  readonly #containers = new Containers()
  readonly portPolicies: PortPolicies
  readonly dnsClients: DnsClients
  readonly #roles = new PortRoles()
  readonly balancers = new Balancers(this.state.book)
  readonly #speakers = new Speakers()
  readonly vteps = new Vteps()
  readonly peers: Peers
  readonly remoteLearned: RemoteLearned
  readonly natShares: NatShares
  /** The bridges on which a port has received a vport. The reader clears the set. */
  readonly pluggedBridges = new Set<VirtualBridge>()
  /** The port of this host's metadata proxy. */
  metadataProxy: VirtualPort | undefined
  /** Whether any port has ever belonged to a VM. */
  servesVms = false
  readonly #configs = new Map<string, Port>()
  readonly #hosts = new Set<string>()
  readonly #routes = new ConfiguredRoutes()
  readonly #byVport = new Map<number, VirtualPort>()
  readonly #vports = new Map<string, number>()
  #tags: Tag[] = []

  constructor(host: string) {
    this.host = host
    this.peers = new Peers(host)
    this.portPolicies = new PortPolicies(host)
    this.dnsClients = new DnsClients(host)
    this.remoteLearned = new RemoteLearned(host)
    this.natShares = new NatShares(host, this.peers)
    this.state.ports = this.natShares
  }

  /** Whether this host has the lowest id among the running agents. That host does the cluster-wide tasks. */
  get isFirstHost(): boolean {
    return [...this.#hosts].every((other) => this.host <= other || !this.peers.isAlive(other))
  }

  portOf(vport: number): VirtualPort | undefined {
    return this.#byVport.get(vport | 0)
  }

  /** Returns a packet's ingress port: the port of its vport, or that of the sending VTEP. */
  ingressOf(key: FlowKey): VirtualPort | undefined {
    const vport = inPort(key)
    const bound = this.#byVport.get(vport | 0)
    if (bound !== undefined) return bound
    const port = valueAt(this.ports, this.vteps.portAt(tunnelSrc(key), tunnelId(key)))
    return port?.vtep?.output.port === vport ? port : undefined
  }

  /** Returns the addresses that the topology lists first for a port. */
  stationOf(id: string): NonNullable<BridgePort['stations']>[number] | undefined {
    const config = this.#configs.get(id)
    return config?.kind === 'bridge' ? config.stations?.[0] : undefined
  }

  /** Returns the port of the routing daemon behind a vport. */
  portOfDaemon(vport: number): VirtualRouterPort | undefined {
    return this.#speakers.portOf(vport)
  }

  /** Returns the number of learned MAC addresses and neighbors. */
  countLearned(): number {
    let count = 0
    for (const bridge of this.bridges.values()) count += bridge.learnedMacs
    for (const port of this.ports.values())
      if (port.kind === 'router') count += port.learned.size + (port.ipv6?.learned.size ?? 0)
    return count
  }

  /**
   * Applies a batch of changes. Each stage reads the results of the stages before it:
   *
   * 1. Chains come first, because devices refer to them.
   * 2. Changed routes are removed, so that they do not move to a replaced port. Bindings and peers are updated,
   *    because a new port reads its location from them. NAT shares depend on the peers.
   * 3. Old ports are removed before their devices change, and new ports are added afterwards. Ports are linked
   *    once both ends exist.
   * 4. Remote learned state and routes are attached to the new port objects.
   * 5. The remaining compilers annotate finished ports and devices. They are independent of each other, except
   *    that DHCP leases contain the MTU.
   */
  apply(batch: ChangeBatch): TopologyChange {
    const changes = nameSpeakers(batch.changes)
    const bindings: string[] = []
    this.policies.apply(changes, this.#tags)
    this.#changeHosts(changes)
    for (const change of changes) {
      if (change.kind === 'route') this.#routes.remove(change.id, this.#tags)
      if (change.kind === 'learnedRoute') this.#routes.remove(learnedId(change.id), this.#tags)
      if (change.kind === 'binding') this.#changeBinding(change, bindings)
    }
    this.#reach(this.peers.apply(changes, this.#tags))
    this.natShares.apply(changes, this.#tags)
    const renewed = changes
      .filter((change) => change.kind === 'port')
      .filter(({ id, value }) => !isSameConfig(this.#configs.get(id), value))
    for (const change of renewed) this.#removePort(change)
    for (const change of changes) {
      if (change.kind === 'bridge') this.#changeBridge(change)
      if (change.kind === 'router') this.#changeRouter(change)
      if (change.value === undefined) this.zones.drop(change.kind, change.id)
    }
    for (const { value } of renewed) if (value !== undefined) this.#addPort(value)
    for (const { id } of renewed) this.#linkPort(id)
    if (renewed.length > 0) this.#findMetadataProxy()
    const ids = renewed.map(({ id }) => id)
    this.remoteLearned.apply(changes, ids, this.ports, this.#tags)
    for (const change of changes)
      if (change.kind === 'route' && change.value !== undefined) this.#addRoute(change.value)
      else if (change.kind === 'learnedRoute' && change.value !== undefined)
        this.#addRoute(learnedRoute(change.value))
    this.#speakers.apply(changes, this, this.#tags, bindings)
    this.vteps.apply(changes, this, this.#tags)
    this.#containers.apply(changes, this, this.#tags)
    this.portPolicies.apply(changes, this, this.#tags)
    this.dnsClients.apply(changes, this, this.#tags)
    this.#roles.apply(changes, this, this.#tags)
    this.qos.apply(changes, this, this.#tags)
    const resized = this.#mtus.apply(changes, this.bridges, this.#tags)
    this.#dhcp.apply(changes, this.bridges, resized, this.#tags)
    this.#mirrors.apply(changes, this, this.#tags)
    this.traces.apply(changes, this, this.#tags)
    this.balancers.apply(changes, this.routers, this.#tags)
    return { tags: this.#takeTags(), bindings, changes }
  }

  /** Sets the vport of a local port, or 0 for none. */
  setVport(id: string, vport: number): readonly Tag[] {
    const spoken = this.#speakers.setVport(id, vport)
    if (spoken !== undefined) return spoken
    const old = this.#vports.get(id) ?? 0
    if (old === vport) return []
    if (vport === 0) this.#vports.delete(id)
    else this.#vports.set(id, vport)
    if (this.#byVport.get(old)?.id === id) this.#byVport.delete(old)
    const port = this.ports.get(id)
    if (port !== undefined) this.#plug(port)
    if (old !== 0) this.#tags.push(vportTag(old))
    return this.#takeTags()
  }

  /** Returns the tunnel behind a vport. */
  tunnelOf(vport: number): TunnelEnd | undefined {
    return this.peers.tunnelOf(vport)
  }

  /** Returns the local port that has a tunnel key. */
  portOfKey(key: number): VirtualPort | undefined {
    const id = this.peers.portOfKey(key)
    return id === undefined ? undefined : this.ports.get(portNamed(id))
  }

  /** Sets the vport of a tunnel, or 0 for none. */
  setTunnel(name: string, vport: number): readonly Tag[] {
    this.#reach(this.peers.setVport(name, vport, this.#tags))
    this.vteps.renewAll(this, this.#tags)
    return this.#takeTags()
  }

  /** Sets the underlay path MTU to a host, or 0 if it is unknown. */
  setPathMtu(host: string, mtu: number): readonly Tag[] {
    this.#reach(this.peers.setPathMtu(host, mtu))
    return this.#takeTags()
  }

  /** Sets the probed MTU to a host, or 0 if it is as expected. */
  setProbedMtu(host: string, mtu: number): readonly Tag[] {
    this.#reach(this.peers.setProbedMtu(host, mtu))
    return this.#takeTags()
  }

  /** Deactivates remote ports that have lost their interface. */
  findUnplugged(nowMs: number): readonly Tag[] {
    this.#reach(this.peers.findUnplugged(nowMs))
    return this.#takeTags()
  }

  /** Updates the ports whose host or tunnel path has changed. */
  #reach(moved: ReadonlySet<string>): void {
    this.origins.update(this.peers.tunnelPaths.values(), this.#tags)
    for (const id of moved) {
      if (isSpeakerName(id)) this.#speakers.reach(id, this.peers.remoteOf(id), this.#tags)
      const port = this.ports.get(id)
      if (port === undefined) continue
      const wasHere = port.remote === undefined
      const isBound = this.peers.isBound(id)
      if (port.kind === 'bridge' && port.bound !== isBound)
        if (isBound) this.remoteLearned.recall(port, this.#tags)
        else forgetNeighborsBehind(port, this.#tags)
      port.bound = isBound
      port.remote = this.peers.remoteOf(id)
      if (!wasHere || port.remote !== undefined) learned.invalidatePort(port, this.#tags)
    }
  }

  #plug(port: VirtualPort): void {
    const vport = this.#vports.get(port.id) ?? 0
    if (vport === port.vport) return
    port.vport = vport
    port.output = vport === 0 ? undefined : Object.freeze({ kind: 'output', port: vport })
    if (vport !== 0) {
      this.#byVport.set(vport, port)
      if (port.kind === 'bridge') this.pluggedBridges.add(port.bridge)
      this.#tags.push(vportTag(vport))
    } else if (port.kind === 'bridge') forgetLearned(port, this.#tags)
    learned.invalidatePort(port, this.#tags)
  }

  #findMetadataProxy(): void {
    const proxy = this.ports.get(metadataPortId(this.host))
    if (proxy === this.metadataProxy) return
    this.metadataProxy = proxy
    for (const { vm, tag } of this.#byVport.values()) if (vm !== undefined) this.#tags.push(tag)
  }

  #takeTags(): Tag[] {
    const tags = this.#tags
    this.#tags = []
    return tags
  }

  #changeBinding({ id, value }: ChangeOf<'binding'>, bindings: string[]): void {
    if (isSpeakerName(id)) return
    const isLocal = value?.host === this.host
    if (isLocal || this.bindings.has(id)) bindings.push(id)
    if (isLocal) this.bindings.set(id, value)
    else this.bindings.delete(id)
  }

  #changeBridge({ id, value }: ChangeOf<'bridge'>): void {
    const bridge = this.bridges.get(id)
    if (value === undefined) this.bridges.delete(id)
    else if (bridge === undefined)
      this.bridges.set(id, compileBridge(value, this.zones.of('bridge', id)))
    else {
      bridge.name = value.name ?? id
      const isSame = bridge.adminUp === value.adminUp && !this.#refilter(bridge, value)
      if (isSame) return
      bridge.adminUp = value.adminUp
    }
    if (value !== undefined) this.#filter(this.bridges.get(id), value)
    if (bridge !== undefined) learned.invalidateDevice(bridge, this.#tags)
  }

  #changeRouter({ id, value }: ChangeOf<'router'>): void {
    const router = this.routers.get(id)
    if (value === undefined) this.routers.delete(id)
    else if (router === undefined)
      this.routers.set(id, compileRouter(value, this.zones.of('router', id)))
    else {
      router.name = value.name ?? id
      const isSame = router.adminUp === value.adminUp && !this.#refilter(router, value)
      if (isSame) return
      router.adminUp = value.adminUp
    }
    if (value !== undefined) this.#filter(this.routers.get(id), value)
    if (router !== undefined) learned.invalidateDevice(router, this.#tags)
  }

  /** Removes a deleted or replaced port. For a change in place, removes only its static entries. */
  #removePort({ id, value }: ChangeOf<'port'>): void {
    const port = this.ports.get(id)
    const config = this.#configs.get(id)
    if (port === undefined || config === undefined) return
    if (port.kind === 'bridge' && config.kind === 'bridge') this.#removeStaticEntries(port, config)
    if (value !== undefined && isSameDevice(config, value)) return
    if (port.peer !== undefined) learned.unlinkPorts(port, port.peer, this.#tags)
    if (port.kind === 'bridge') leaveBridge(port, this.#tags)
    else this.#leaveRouter(port)
    if (port.vport !== 0) {
      this.#byVport.delete(port.vport)
      this.#tags.push(vportTag(port.vport))
    }
    this.ports.delete(id)
    this.#configs.delete(id)
    this.#tags.push(port.tag)
  }

  #leaveRouter(port: VirtualRouterPort): void {
    port.router.ports.delete(port)
    port.learned.clear()
    port.ipv6?.learned.clear()
    removeRoutes(port, this.#tags)
  }

  #addPort(value: Port): void {
    const known = this.ports.get(value.id)
    const port = known ?? this.#makePort(value)
    if (port === undefined) return
    this.#configs.set(value.id, value)
    if (port.kind === 'bridge' && value.kind === 'bridge') this.#addStaticEntries(port, value)
    if (known !== undefined) {
      this.#refilterPort(known, value)
      return
    }
    this.#filter(port, value)
    port.bound = this.peers.isBound(value.id)
    port.remote = this.peers.remoteOf(value.id)
    this.ports.set(value.id, port)
    learned.invalidateDevice(port, this.#tags)
    this.#plug(port)
    // The binding may have arrived before the port or in the same batch.
    if (port.remote !== undefined) learned.invalidatePort(port, this.#tags)
  }

  #makePort(value: Port): VirtualPort | undefined {
    if (value.kind === 'bridge') {
      const bridge = this.bridges.get(value.bridge)
      if (bridge === undefined) return undefined
      const port = compileBridgePort(value, bridge, this.zones.of('port', value.id))
      joinBridge(port, this.#tags)
      return port
    }
    const router = this.routers.get(value.router)
    if (router === undefined) return undefined
    const port = compileRouterPort(value, router, this.zones.of('port', value.id))
    router.ports.add(port)
    addLocalRoutes(port, this.#tags)
    this.#routes.move(router, port, this.#tags)
    return port
  }

  #linkPort(id: string): void {
    const port = this.ports.get(id)
    const peerId = this.#configs.get(id)?.peer
    if (port === undefined || port.peer !== undefined || peerId === undefined) return
    const peer = this.ports.get(peerId)
    if (peer === undefined || peer.peer !== undefined) return
    if (this.#configs.get(peerId)?.peer === id) learned.linkPorts(port, peer, this.#tags)
  }

  #addStaticEntries(port: VirtualBridgePort, config: BridgePort): void {
    if (port.vm !== undefined || config.machine !== undefined) this.#tags.push(port.tag)
    const hasStations = (config.stations?.length ?? 0) > 0
    if (hasStations !== port.hasStaticEntries && port.vport !== 0) this.#tags.push(port.tag)
    port.hasStaticEntries = hasStations
    port.vm = compileVm(config)
    this.servesVms ||= port.vm !== undefined
    for (const { mac, addresses, addresses6 } of config.stations ?? []) {
      const number = parseMac(mac)
      if (number === undefined) continue
      learned.addStaticMac(port, number, this.#tags)
      // The address table covers only untagged frames, so it must not contain addresses from VLANs.
      if (port.vlan !== 0) continue
      for (const text of addresses) {
        const address = parseIp(text)
        if (address !== undefined)
          learned.addAddress(port.bridge, address, number, false, this.#tags)
      }
      for (const address of wordsOf(addresses6))
        addAddress6(port.bridge, address, { mac: number, isRouter: false }, this.#tags)
    }
  }

  #removeStaticEntries(port: VirtualBridgePort, config: BridgePort): void {
    for (const { mac, addresses, addresses6 } of config.stations ?? []) {
      const number = parseMac(mac)
      if (number !== undefined) learned.removeStaticMac(port, number, this.#tags)
      if (port.vlan !== 0) continue
      for (const text of addresses) {
        const address = parseIp(text)
        if (address !== undefined) learned.removeAddress(port.bridge, address, this.#tags)
      }
      for (const address of wordsOf(addresses6)) removeAddress6(port.bridge, address, this.#tags)
    }
  }

  #changeHosts(changes: readonly Change[]): void {
    for (const { id, value } of changes.filter(({ kind }) => kind === 'host'))
      if (value === undefined) this.#hosts.delete(id)
      else this.#hosts.add(id)
  }

  #filter(device: Filtered | undefined, value: Parameters<typeof compileFilters>[0]): void {
    if (device !== undefined) Object.assign(device, compileFilters(value, this.policies))
  }

  /** Updates a device's chains and returns whether they have changed. */
  #refilter(device: Filtered, value: Parameters<typeof compileFilters>[0]): boolean {
    const { inbound, outbound } = device
    this.#filter(device, value)
    return device.inbound !== inbound || device.outbound !== outbound
  }

  #refilterPort(port: VirtualPort, value: Port): void {
    const groups = new Set(value.portGroups)
    const hasSameGroups = String([...groups].sort()) === String([...port.groups].sort())
    if (!this.#refilter(port, value) && hasSameGroups) return
    port.groups = groups
    learned.invalidateDevice(port, this.#tags)
    if (port.kind === 'bridge') this.#tags.push(port.bridge.floodTag)
  }

  #addRoute(value: Route): void {
    const router = this.routers.get(value.router)
    if (router === undefined) return
    const port = value.port === undefined ? undefined : this.ports.get(value.port)
    this.#routes.add(value, router, port?.kind === 'router' ? port : undefined, this.#tags)
  }
}

function isSameConfig(a: Port | undefined, b: Port | undefined): boolean {
  return a === undefined || b === undefined ? a === b : JSON.stringify(a) === JSON.stringify(b)
}

/** Returns an id that cannot collide with that of a configured route. */
function learnedId(id: string): string {
  return `learned/${id}`
}

/** Converts a route from BGP to the form of a configured route. */
function learnedRoute({ id, router, dst, port, gateway, weight }: LearnedRoute): Route {
  const src = dst.includes(':') ? '::/0' : '0.0.0.0/0'
  return { id: learnedId(id), router, src, dst, action: 'port', port, gateway, weight }
}
