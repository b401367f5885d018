/** The first packets that workloads send and receive, as Linux builds them, and the flows for those packets. */
import { broadcastMac, contains, parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import {
  addressOf6,
  groupMacOf6,
  linkLocalOf,
  solicitedNodeOf,
  wordsOf6,
} from '../../packet/address6.ts'
import { arpRequest } from '../../packet/arp.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmpv6,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { createKey, type FlowKey, writeField } from '../../packet/flow-key.ts'
import type { Range } from '../../packet/guard.ts'
import { ipDstWord, ipSrcWord } from '../../packet/key-fields.ts'
import { tcpSyn } from '../../packet/tcp.ts'
import { tunnelSourceOf } from '../../packet/tunnel-source.ts'
import type { Bound } from '../../problems/shares.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { sourceFor6 } from '../../simulator/device/address.ts'
import type { VirtualBridgePort, VirtualRouterPort } from '../../simulator/device/device.ts'
import { resolveNextHop, resolveNextHop6 } from '../../simulator/device/neighbor.ts'
import { coarsen, rangeOfSubnet } from '../../simulator/table/guard.ts'
import { linksTag, type Tag } from '../../simulator/table/tag.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { aliasOf } from '../../topology/metadata.ts'
import {
  alias6Of,
  dnsPort,
  dnsProxyIp,
  dnsProxyIp6,
  dnsProxyMac,
} from '../../topology/policy/dns-proxy.ts'
import { Exploration, type OpenAddress, type Translate } from './explore.ts'
import { type Prediction, predict, predictAdvertisement, predictPlain } from './predict.ts'

/** An IPv4 address as a number, or an IPv6 address as a bigint. */
export type Address = number | bigint

/** A MAC address with one IP address. */
export interface Node {
  readonly mac: number
  readonly address: Address
  /** Limits a search to one port of its receiver. */
  readonly onlyPort?: number
}

/** The ingress fields of a key. */
export type Ingress = readonly [vport: number, tunnelId?: number, tunnelSrc?: number]

/** One side of a pair. */
type End = readonly [VirtualBridgePort, Node]

/** A router's link to its host. */
type Exit = readonly [vport: number, host: Node, router: Node]

/** Addresses that stand for all external ones. They are not in use anywhere (RFC 7526, RFC 6666). */
export const external = { ipv4: 0xc058_6301, ipv6: (0x100n << 112n) | 1n } as const
const defaultTtl = 64
const neighborSolicitation = 135

/** Collects the predictions for one workload or one pair. The searches take long, so `run` does them in steps. */
export class FirstPackets {
  readonly predictions: Prediction[] = []
  /** The dependencies of the choice of packets. Those of their flows are in `predictions`. */
  readonly tags: Tag[] = []
  /** The bounds that have left some packets without a prediction. */
  readonly bounds = new Set<Bound>()
  /** The keys that need one prediction instead of a search. */
  readonly singles: FlowKey[] = []
  readonly #topology: VirtualTopology
  readonly #sim: Simulation
  /** The searches with their first keys. */
  readonly #searches = new Map<Exploration, FlowKey>()
  /** The search of the other direction, for each search of a pair. */
  readonly #opposites = new Map<Exploration, Exploration>()

  constructor(topology: VirtualTopology, sim: Simulation) {
    this.#topology = topology
    this.#sim = sim
  }

  /** Searches the traffic that was added. The topology must not change until it ends. */
  *run(): Generator<void> {
    for (const key of this.singles) {
      this.predictions.push(predict(this.#topology, key, 'ttl', this.#sim))
      yield
    }
    for (const [search, key] of this.#searches) {
      const opposite = this.#opposites.get(search)
      if (opposite !== undefined) yield* search.probe(key, opposite)
    }
    for (const [search, key] of this.#searches) yield* search.run(key)
    for (const search of this.#searches.keys()) {
      this.predictions.push(...search.predictions)
      for (const bound of search.bounds) this.bounds.add(bound)
    }
  }

  /** Adds the traffic of a local workload with its gateway, its host and external addresses. */
  addExternal(port: VirtualBridgePort): void {
    for (const own of this.nodesOf(port)) {
      const gateway = this.gatewayOf(port, own)
      if (gateway === undefined) continue
      const outside = typeof own.address === 'number' ? external.ipv4 : external.ipv6
      const internal = subnetsOf(gateway.port.router, own.address)
      this.resolve([port.vport], own, gateway, true)
      this.send([port.vport], own, gateway)
      this.send(
        [port.vport],
        own,
        { mac: gateway.mac, address: outside },
        { side: 'dst', internal },
      )
      for (const [vport, host, router] of this.exitsOf(gateway.port, own.address)) {
        this.resolve([vport], host, router, true)
        // The host solicits from the source address of its packet.
        if (typeof gateway.address === 'bigint')
          this.resolve([vport], { ...host, address: gateway.address }, router, false)
        this.send([port.vport], own, { mac: gateway.mac, address: host.address })
        for (const address of [outside, gateway.address, host.address]) {
          const open = { side: 'src', ...(address === outside && { internal }) } as const
          this.send([vport], { ...host, address }, { ...own, mac: router.mac }, open)
        }
      }
    }
  }

  /** Adds the traffic of a local workload with one external address, in both directions. */
  addResolved(port: VirtualBridgePort, address: Address): void {
    const own = this.nodesOf(port).find((node) => typeof node.address === typeof address)
    const gateway = own && this.gatewayOf(port, own)
    if (own === undefined || gateway === undefined) return
    this.send([port.vport], own, { mac: gateway.mac, address })
    for (const [vport, host, router] of this.exitsOf(gateway.port, address))
      this.send([vport], { ...host, address }, { ...own, mac: router.mac })
  }

  /** Adds the TCP connections of a local workload to some ports of one external address. */
  addRequests(port: VirtualBridgePort, address: Address, serverPorts: readonly number[]): void {
    const own = this.nodesOf(port).find((node) => typeof node.address === typeof address)
    const gateway = own && this.gatewayOf(port, own)
    if (own === undefined || gateway === undefined) return
    for (const onlyPort of serverPorts) {
      const key = ipKeyOf([port.vport], own, { mac: gateway.mac, address, onlyPort })
      writeField(key, 'ipProto', protoTcp)
      writeField(key, 'tcpFlags', tcpSyn)
      this.singles.push(key)
    }
  }

  /** Adds the lookups of a local workload, so that a new agent can answer them before its worker has started. */
  addLookups(port: VirtualBridgePort): void {
    const { dnsClients, bindings } = this.#topology
    const { proxy } = dnsClients
    const tunnelKey = bindings.get(port.id)?.tunnelKey
    const nodes = this.nodesOf(port)
    if (port.dnsClient === undefined || proxy === undefined || tunnelKey === undefined) return
    this.tags.push(proxy.tag)
    for (const own of proxy.vport === 0 ? [] : nodes) {
      const gateway = this.gatewayOf(port, own)
      if (gateway === undefined) continue
      const [address, alias] =
        typeof own.address === 'number'
          ? [dnsProxyIp, aliasOf(tunnelKey, 0)]
          : [addressOf6(dnsProxyIp6), addressOf6(alias6Of(tunnelKey))]
      for (const protocol of [protoUdp, protoTcp]) {
        const query = ipKeyOf([port.vport], own, { mac: gateway.mac, address, onlyPort: dnsPort })
        // The proxy resolves no neighbors, so it sends to its own MAC address.
        const mac = dnsProxyMac
        const answer = ipKeyOf([proxy.vport], { mac, address: alias }, { mac, address })
        writeField(answer, 'tpSrc', dnsPort)
        for (const key of [query, answer]) writeField(key, 'ipProto', protocol)
        this.singles.push(query)
        this.predictions.push(predictPlain(this.#topology, answer, this.#sim))
      }
    }
  }

  /** Returns the local exits of a gateway's router, each with the host's and the router's end. */
  exitsOf(
    { router: { exits } }: Pick<VirtualRouterPort, 'router'>,
    family: Address,
  ): readonly Exit[] {
    this.tags.push(exits.tag)
    return [...exits.ports.keys()].flatMap((exit): Exit[] => {
      if (exit.remote !== undefined) return []
      this.tags.push(exit.tag)
      const ends = endsOf(exit, family)
      return ends === undefined || exit.vport === 0 ? [] : [[exit.vport, ...ends]]
    })
  }

  /** Adds the traffic between two workloads. At least one of them is local. */
  addPair(first: VirtualBridgePort, second: VirtualBridgePort): void {
    const others = this.nodesOf(second)
    for (const own of this.nodesOf(first)) {
      const other = others.find(({ address }) => typeof address === typeof own.address)
      if (other === undefined) continue
      const there = this.#addDirection([first, own], [second, other])
      const back = this.#addDirection([second, other], [first, own])
      if (there && back) this.#opposites.set(there, back).set(back, there)
    }
  }

  #addDirection([from, sender]: End, [to, receiver]: End): Exploration | undefined {
    const ingress = this.#ingressOf(from, to)
    const isLocal = from.remote === undefined
    if (ingress === undefined) return undefined
    if (from.bridge === to.bridge) {
      if (isLocal) this.resolve(ingress, sender, receiver, false)
      // This flow carries the unicast probes of a neighbor entry and their replies.
      if (typeof sender.address === 'number') this.#predict(arpOf(ingress, sender, receiver))
      return this.send(ingress, sender, receiver)
    }
    const gateway = isLocal ? this.gatewayOf(from, sender) : this.gatewayOf(to, receiver)
    if (gateway === undefined) return undefined
    return isLocal
      ? this.send(ingress, sender, { ...receiver, mac: gateway.mac })
      : this.send(ingress, { ...sender, mac: gateway.mac }, receiver)
  }

  #ingressOf({ vport, remote }: VirtualBridgePort, to: VirtualBridgePort): Ingress | undefined {
    if (remote === undefined) return [vport]
    const { path } = remote
    const key = this.#topology.bindings.get(to.id)?.tunnelKey
    if (path?.output.kind !== 'output' || key === undefined) return undefined
    return [path.output.port, key, tunnelSourceOf(path.dst)]
  }

  /** Returns the first address of each family. */
  nodesOf({ id, tag }: VirtualBridgePort): readonly Node[] {
    this.tags.push(tag)
    const station = this.#topology.stationOf(id)
    const mac = parseMac(station?.mac ?? '')
    if (station === undefined || mac === undefined) return []
    const addresses = [
      parseIp(station.addresses[0] ?? ''),
      parseIpv6(station.addresses6?.[0] ?? ''),
    ]
    return addresses.flatMap((address) => (address === undefined ? [] : { mac, address }))
  }

  gatewayOf(
    { bridge }: VirtualBridgePort,
    { address: own }: Node,
  ): (Node & { readonly port: VirtualRouterPort }) | undefined {
    this.tags.push(linksTag(bridge.id))
    for (const port of bridge.routerPorts) {
      const address = addressOn(port, own)
      if (address !== undefined) return { mac: port.mac, address, port }
    }
    return undefined
  }

  send(
    ingress: Ingress,
    from: Node,
    to: Node,
    open?: OpenAddress,
    translate?: Translate,
  ): Exploration {
    const search = new Exploration(this.#topology, open, this.#sim, translate)
    this.#searches.set(search, ipKeyOf(ingress, from, to))
    return search
  }

  /** Adds address resolution. `isRouter` adds the probes that confirm an entry, which the agent would answer. */
  resolve(ingress: Ingress, from: Node, to: Node, isRouter: boolean): void {
    const target = to.address
    if (typeof target === 'number') {
      this.#predict(arpOf(ingress, from, { ...to, mac: broadcastMac }))
      if (isRouter) this.#predict(arpOf(ingress, from, to))
      return
    }
    const group = solicitedNodeOf(target)
    const multicast = { mac: groupMacOf6(group), address: group }
    const linkLocal = { ...from, address: linkLocalOf(from.mac) }
    for (const sender of isRouter ? [from, linkLocal] : [from])
      for (const receiver of isRouter ? [multicast, to] : [multicast]) {
        const key = keyOf(ingress, sender, receiver)
        writeField(key, 'ipProto', protoIcmpv6)
        writeField(key, 'ipTtl', 255)
        writeField(key, 'tpSrc', neighborSolicitation)
        this.predictions.push(predictAdvertisement(this.#topology, key, target, this.#sim))
      }
  }

  #predict(key: FlowKey): void {
    this.predictions.push(predict(this.#topology, key, undefined, this.#sim))
  }
}

/** Returns the subnets of a router's ports, in the family of an address. */
export function subnetsOf(
  { ports }: VirtualRouterPort['router'],
  family: Address,
): readonly Range[] {
  const subnets = [...ports].flatMap(({ addresses, ipv6 }) =>
    typeof family === 'number'
      ? addresses.map(({ address, prefixLength }) => rangeOfSubnet(address, prefixLength))
      : (ipv6?.addresses ?? []).map(({ words, prefixLength }) =>
          rangeOfSubnet(words, prefixLength),
        ),
  )
  return coarsen(subnets, Number.POSITIVE_INFINITY)
}

/** Returns the address of a router port in the subnet of `other`. */
export function addressOn(port: VirtualRouterPort, other: Address): Address | undefined {
  if (typeof other === 'bigint') return sourceFor6(port, wordsOf6(other))?.address
  return port.addresses.find((cidr) => contains(cidr, other))?.address
}

/** Returns the next hop of a router's exit, which is the host on an uplink, and the router's end of that link. */
function endsOf(exit: VirtualRouterPort, family: Address): readonly [Node, Node] | undefined {
  const routes = typeof family === 'number' ? exit.routes : (exit.ipv6?.routes ?? [])
  for (const { gateway } of routes) {
    if (gateway === undefined) continue
    const isIpv4 = typeof gateway === 'number'
    const hop = isIpv4 ? resolveNextHop(exit, gateway) : resolveNextHop6(exit, gateway)
    const address = isIpv4 ? gateway : addressOf6(gateway)
    const own = addressOn(exit, address)
    if (hop === undefined || own === undefined) return undefined
    return [
      { mac: hop.action.dst, address },
      { mac: exit.mac, address: own },
    ]
  }
  return undefined
}

function keyOf([vport, tunnelId = 0, tunnelSrc = 0]: Ingress, from: Node, to: Node): FlowKey {
  const key = createKey()
  key.set([vport, tunnelId, tunnelSrc])
  writeField(key, 'ethSrc', from.mac)
  writeField(key, 'ethDst', to.mac)
  writeField(key, 'ethType', typeof from.address === 'number' ? etherTypeIpv4 : etherTypeIpv6)
  const words = (address: Address) => (typeof address === 'number' ? [address] : wordsOf6(address))
  key.set(words(from.address), ipSrcWord)
  key.set(words(to.address), ipDstWord)
  return key
}

/** Returns the key of an IP packet without a protocol. */
export function ipKeyOf(ingress: Ingress, from: Node, to: Node): FlowKey {
  const key = keyOf(ingress, from, to)
  writeField(key, 'ipTtl', defaultTtl)
  writeField(key, 'tpDst', to.onlyPort ?? 0)
  return key
}

function arpOf(ingress: Ingress, from: Node, to: Node): FlowKey {
  const key = keyOf(ingress, from, to)
  writeField(key, 'ethType', etherTypeArp)
  writeField(key, 'arpOp', arpRequest)
  writeField(key, 'arpSha', from.mac)
  return key
}
