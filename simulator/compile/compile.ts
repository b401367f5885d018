/** Compilation of stored objects into devices. Addresses are parsed once, and tags and routes are precomputed. */
import {
  type Cidr,
  macHigh,
  macLow,
  networkOf,
  parseCidr,
  parseIp,
  parseIpv6,
  parseMac,
} from '../../packet/address.ts'
import { type Words6, wordsOf6 } from '../../packet/address6.ts'
import type { Bridge, BridgePort, Port, Route, Router, RouterPort } from '../../topology/model.ts'
import type {
  Filtered,
  VirtualBridge,
  VirtualBridgePort,
  VirtualPort,
  VirtualRoute,
  VirtualRouter,
  VirtualRouterPort,
} from '../device/device.ts'
import type { Zone } from '../state/zones.ts'
import { AddressTable } from '../table/address-table.ts'
import { MacTable } from '../table/mac-table.ts'
import { RouteTable } from '../table/route-table.ts'
import { RouteTable6 } from '../table/route-table6.ts'
import { floodTag, portTag } from '../table/tag.ts'
import type { Policies } from './chain.ts'
import { compileRouterPort6, connect6 } from './compile6.ts'
import { createExits } from './exit.ts'

/** All devices by id. */
export interface Devices {
  readonly bridges: ReadonlyMap<string, VirtualBridge>
  readonly routers: ReadonlyMap<string, VirtualRouter>
  readonly ports: ReadonlyMap<string, VirtualPort>
}

/** The weights of the routes for a port's addresses. Configured routes have weights of 0 and above. */
const localWeight = -1
const connectedWeight = 0

/** The chains of a device or port. */
interface Filters {
  readonly inboundChain?: string | undefined
  readonly outboundChain?: string | undefined
}

/** Resolves the chains that an object refers to. Later rule changes update those chains in place. */
export function compileFilters(
  { inboundChain, outboundChain }: Filters,
  policies: Policies,
): Pick<Filtered, 'inbound' | 'outbound'> {
  return {
    inbound: inboundChain === undefined ? undefined : policies.chain(inboundChain),
    outbound: outboundChain === undefined ? undefined : policies.chain(outboundChain),
  }
}

/** Creates a bridge without ports. */
export function compileBridge({ id, name, adminUp }: Bridge, zone: Zone): VirtualBridge {
  return {
    ...unfiltered,
    zone,
    id,
    name: name ?? id,
    adminUp,
    floodTag: floodTag(id),
    ports: [],
    ingressLists: 0,
    accessPorts: 0,
    routerPorts: new Set(),
    macs: new MacTable(),
    learnedMacs: 0,
    formerMacs: new Set(),
    addresses: new Map(),
    learnedAddresses: 0,
    addresses6: new AddressTable(),
    solicited: new Map(),
    dhcp: undefined,
    qos: undefined,
    mtu: 0,
    clientMtu: 0,
    traces: undefined,
  }
}

/** Creates a router without ports. */
export function compileRouter({ id, name, adminUp }: Router, zone: Zone): VirtualRouter {
  return {
    ...unfiltered,
    zone,
    id,
    name: name ?? id,
    adminUp,
    ports: new Set(),
    routes: new RouteTable(id),
    routes6: new RouteTable6(id),
    exits: createExits(id),
    traces: undefined,
    balancer: undefined,
    balancer6: undefined,
    probes: undefined,
  }
}

/** Creates an unbound bridge port. */
export function compileBridgePort(
  port: BridgePort,
  bridge: VirtualBridge,
  zone: Zone,
): VirtualBridgePort {
  // The spread comes last, because V8 adds fields after a spread on a slow path.
  return {
    kind: 'bridge',
    bridge,
    vlan: port.vlan ?? 0,
    hasStaticEntries: false,
    container: undefined,
    resolved: undefined,
    tls: undefined,
    awaitsNames: false,
    dnsClient: undefined,
    dnsRelay: undefined,
    ...portState(port, zone),
  }
}

/** Creates an unbound router port with its local and connected routes. */
export function compileRouterPort(
  port: RouterPort,
  router: VirtualRouter,
  zone: Zone,
): VirtualRouterPort {
  const mac = parseMac(port.mac) ?? 0
  const addresses = port.addresses.map(parseCidr).filter((cidr) => cidr !== undefined)
  const neighbors = new Map<number, number>()
  for (const neighbor of port.neighbors ?? []) {
    const address = parseIp(neighbor.address)
    const itsMac = parseMac(neighbor.mac)
    if (address !== undefined && itsMac !== undefined) neighbors.set(address | 0, itsMac)
  }
  const compiled: VirtualRouterPort = {
    kind: 'router',
    ...portState(port, zone),
    router,
    mac,
    macHigh: macHigh(mac),
    macLow: macLow(mac),
    addresses,
    onLink: (port.onLink ?? []).flatMap((text) => parseIp(text) ?? []),
    gratuitousArp: port.gratuitousArp === true,
    mtu: port.mtu ?? 0,
    neighbors,
    learned: new Map(),
    remoteNeighbors: new Map(),
    nextHops: new Map(),
    localRoutes: addresses.map((cidr, at) => localRoute(`local:${port.id}:${at}`, cidr)),
    routes: new Set(),
    routesUp: false,
    routesRemote: false,
    role: undefined,
    speaker: undefined,
    ipv6: compileRouterPort6(port),
  }
  connect6(compiled)
  for (const [at, cidr] of addresses.entries())
    if (cidr.prefixLength < 32)
      compiled.routes.add(connectedRoute(`connected:${port.id}:${at}`, cidr, compiled))
  return compiled
}

/** Compiles an IPv4 route. */
export function compileRoute(route: Route, port: VirtualRouterPort | undefined): VirtualRoute {
  const dst = parseCidr(route.dst) ?? { address: 0, prefixLength: 0 }
  const src = parseCidr(route.src) ?? { address: 0, prefixLength: 0 }
  return {
    id: route.id,
    dst: networkOf(dst),
    dstLength: dst.prefixLength,
    src: networkOf(src),
    srcLength: src.prefixLength,
    weight: route.weight,
    action: route.action,
    port,
    gateway: route.gateway === undefined ? undefined : parseIp(route.gateway),
  }
}

const unfiltered = { inbound: undefined, outbound: undefined, mirrors: undefined } as const

/** Shared by the many ports without groups. A set per port would add a third of the port's size. */
const noGroups: ReadonlySet<string> = new Set()

function portState({ id, adminUp, portGroups }: BridgePort | RouterPort, zone: Zone) {
  return {
    inbound: undefined,
    outbound: undefined,
    mirrors: undefined,
    zone,
    groups: portGroups === undefined ? noGroups : new Set(portGroups),
    id,
    tag: portTag(id),
    adminUp,
    peer: undefined,
    bound: false,
    remote: undefined,
    vtep: undefined,
    vm: undefined,
    vport: 0,
    output: undefined,
    qos: undefined,
    meter: undefined,
    outboundMeter: undefined,
    traces: undefined,
  }
}

function localRoute(id: string, { address }: Cidr): VirtualRoute {
  const anywhere = { src: 0, srcLength: 0, gateway: undefined, port: undefined }
  return { ...anywhere, id, dst: address, dstLength: 32, weight: localWeight, action: 'local' }
}

function connectedRoute(id: string, cidr: Cidr, port: VirtualRouterPort): VirtualRoute {
  return {
    id,
    dst: networkOf(cidr),
    dstLength: cidr.prefixLength,
    src: 0,
    srcLength: 0,
    weight: connectedWeight,
    action: 'port',
    port,
    gateway: undefined,
  }
}

/** Parses IPv6 addresses into words. */
export function wordsOf(addresses: readonly string[] = []): readonly Words6[] {
  return addresses.flatMap((text) => {
    const address = parseIpv6(text)
    return address === undefined ? [] : [wordsOf6(address)]
  })
}

/** Returns whether two configurations of a port differ only in fields that can be changed in place. */
export function isSameDevice(a: Port, b: Port): boolean {
  return JSON.stringify(deviceOf(a)) === JSON.stringify(deviceOf(b))
}

/** Returns a port without the fields that can be changed in place. */
function deviceOf(port: Port) {
  const { inboundChain: _in, outboundChain: _out, portGroups: _groups, ...other } = port
  const { qosPolicy: _policy, ...rest } = other
  if (rest.kind === 'router') return rest
  const { stations: _stations, machine: _machine, ...device } = rest
  return device
}
