/**
 * The packets of balanced connections. Between hosts, no flow depends on both a client and a member, unless the member
 * has rules. A search follows a packet through its passes by assuming the result of each translation.
 */

import { addressOf6, wordsOf6, wordsOfAddress } from '../../packet/address6.ts'
import { ctStates, originMac } from '../../packet/ct.ts'
import { writeField } from '../../packet/flow-key.ts'
import { ipDstWord, ipSrcWord, writeTpDst } from '../../packet/key-fields.ts'
import { tunnelSourceOf } from '../../packet/tunnel-source.ts'
import { balancersOf } from '../../simulator/balancer/addresses.ts'
import { entryWaypoint, returnMac } from '../../simulator/balancer/balancer-ct.ts'
import { needsHairpin } from '../../simulator/balancer/hairpin.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { anyPort, type VirtualBalancer, type VirtualVip } from '../../simulator/device/balancer.ts'
import type {
  VirtualBridgePort,
  VirtualRouter,
  VirtualRouterPort,
} from '../../simulator/device/device.ts'
import { originOfHost, ownOrigin } from '../../simulator/device/origins.ts'
import type { TunnelPath } from '../../simulator/device/remote.ts'
import { balancedErrands, returnKey } from '../../simulator/device/tunnel-key.ts'
import { summaryOf } from '../../simulator/port/tracked.ts'
import {
  balancerTag,
  linksTag,
  listeningTag,
  originTag,
  servingTag,
  type Tag,
  waypointsTag,
} from '../../simulator/table/tag.ts'
import { linkTo, workloadAt } from '../balance/location.ts'
import type { OpenAddress, Translate } from './explore.ts'
import {
  type Address,
  addressOn,
  external,
  type FirstPackets,
  type Ingress,
  ipKeyOf,
  type Node,
  subnetsOf,
} from './first-packets.ts'
import { hasGuardedPorts } from './predict.ts'

/** A workload or a host as a client. */
interface Client extends Node {
  readonly vport: number
  /** The router port that receives its packets. */
  readonly link: VirtualRouterPort
  /** Present if the client stands for all external addresses. */
  readonly open?: Omit<OpenAddress, 'side'>
}

/** One address of a workload, with the balancer of its family. */
interface Workload extends Client {
  readonly port: VirtualBridgePort
  readonly gateway: Address
  readonly balancer: VirtualBalancer
}

/** Adds balanced traffic to a set of first packets. */
export class BalancedPackets {
  readonly #topology: VirtualTopology
  readonly #packets: FirstPackets

  constructor(topology: VirtualTopology, packets: FirstPackets) {
    this.#topology = topology
    this.#packets = packets
  }

  /** Adds what does not depend on a local workload: the clients behind uplinks, and the ways to remote members. */
  addRouter(router: VirtualRouter): void {
    const { tags } = this.#packets
    tags.push(linksTag(router.id), waypointsTag)
    const links = [...router.ports].filter(({ vport, peer }) => {
      if (peer?.kind !== 'bridge') return vport !== 0
      tags.push(peer.bridge.floodTag)
      return peer.bridge.ports.some((port) => port.vport !== 0)
    })
    for (const balancer of balancersOf(router)) {
      tags.push(membersTag(balancer), listeningTag(balancer.tag))
      for (const client of this.#outsiders(router, balancer)) {
        this.#addClient(client, balancer)
        if (balancer.ipv6 === undefined) this.#addPublished(client, balancer)
      }
      for (const link of links)
        for (const vip of balancer.vips) this.#addRemoteMembers(link, balancer, vip)
      const node = { mac: returnMac, address: externalOf(balancer) }
      for (const link of memberLinks(router, balancer, balancer.vips))
        for (const path of this.#paths)
          this.#packets.singles.push(
            ipKeyOf(ingressOf(path, returnKey), node, {
              ...node,
              mac: returnMac + link.zone.tracked,
            }),
          )
    }
  }

  /** Adds a local workload as a client, and as a member for itself, its host and all other hosts. */
  addWorkload(port: VirtualBridgePort): void {
    for (const own of this.#workloadsOf(port)) {
      const { balancer, link } = own
      this.#addClient(own, balancer)
      if (servicesOf(own).length === 0) continue
      const outsiders = this.#outsiders(link.router, balancer)
      for (const client of [own, ...outsiders]) this.#addLocal(client, own)
      // A network without an uplink has remote clients too.
      const anybody = { ...own, address: externalOf(balancer) }
      for (const path of this.#paths) {
        for (const client of outsiders.length > 0 ? outsiders : [anybody])
          this.#addRemote(path, client, own, false)
        this.#addRemote(path, anybody, own, true)
      }
    }
  }

  /** Adds the connections of a workload to a local member. */
  addPair(from: VirtualBridgePort, to: VirtualBridgePort): void {
    const path = from.remote?.path
    for (const member of this.#workloadsOf(to).filter((own) => servicesOf(own).length > 0)) {
      const client = this.#workloadsOf(from).find(({ balancer }) => balancer === member.balancer)
      if (client === undefined) continue
      if (from.remote === undefined) this.#addLocal(client, member)
      else if (
        path !== undefined &&
        (to.inbound ?? to.outbound ?? to.bridge.outbound) !== undefined
      )
        this.#addRemote(path, client, member, needsHairpin(client.link, member.link, to))
    }
  }

  get #paths(): readonly TunnelPath[] {
    this.#packets.tags.push(originTag(0))
    return [...this.#topology.peers.tunnelPaths.values()]
  }

  #workloadsOf(port: VirtualBridgePort): readonly Workload[] {
    return this.#packets.nodesOf(port).flatMap((node) => {
      const gateway = this.#packets.gatewayOf(port, node)
      if (gateway === undefined) return []
      const { router } = gateway.port
      this.#packets.tags.push(balancerTag(router.id))
      const balancer = typeof node.address === 'number' ? router.balancer : router.balancer6
      if (balancer === undefined || !router.zone.isInDatapath) return []
      const { address } = node
      this.#packets.tags.push(
        typeof address === 'number'
          ? servingTag(balancer.tag, address, 32)
          : servingTag(balancer.tag, wordsOf6(address), 128),
      )
      return {
        ...node,
        vport: port.vport,
        link: gateway.port,
        port,
        gateway: gateway.address,
        balancer,
      }
    })
  }

  /** Returns the external clients, and the host with each address from which it sends to a VIP. */
  #outsiders(router: VirtualRouter, balancer: VirtualBalancer): readonly Client[] {
    const outside = externalOf(balancer)
    const gateways = balancer.listening.addresses.flatMap((vip) => {
      const link = linkTo(router, balancer.addressOf(vip))
      return (link && addressOn(link, addressOf(balancer, vip))) ?? []
    })
    return this.#packets.exitsOf({ router }, outside).flatMap(([vport, host, own]) => {
      const link = this.#topology.portOf(vport)
      if (link?.kind !== 'router') return []
      const sources = [...new Set([host.address, ...gateways])].map((address) => ({
        ...host,
        address,
        vport,
        link,
      }))
      for (const source of sources) this.#packets.resolve([vport], source, own, true)
      const open = { internal: subnetsOf(router, outside) }
      return [{ ...host, address: outside, vport, link, open }, ...sources]
    })
  }

  /** Adds the first pass of a client's requests, and the last pass of the replies from other hosts. */
  #addClient(client: Client, balancer: VirtualBalancer): void {
    const { vport, link } = client
    const tunnels = new Map(this.#paths.map((path) => [ingressOf(path, 0)[0], path]))
    this.#packets.tags.push(listeningTag(balancer.tag))
    for (const number of balancer.listening.addresses) {
      const vip = { mac: link.mac, address: addressOf(balancer, number) }
      if (linkTo(link.router, balancer.addressOf(number)) === link)
        this.#packets.resolve([vport], client, vip, true)
      this.#packets.send([vport], client, vip, openAt('src', client), untilMember)
      for (const { zone } of tunnels.size === 0
        ? []
        : this.#replyLinks(link.router, balancer, number))
        for (const path of tunnels.values()) {
          const to = { ...client, mac: returnMac + zone.tracked }
          const from = { ...vip, mac: returnMac }
          for (const translate of throughUplink(client, () => true))
            this.#packets.send(
              ingressOf(path, returnKey),
              from,
              to,
              openAt('dst', client),
              translate,
            )
        }
    }
  }

  /** Returns the links behind which a VIP may have members. If there is only one, no client need follow the members. */
  #replyLinks(
    router: VirtualRouter,
    balancer: VirtualBalancer,
    vip: number,
  ): Iterable<VirtualRouterPort> {
    const links = [...router.ports].filter(({ peer }) => peer?.kind === 'bridge')
    this.#packets.tags.push(links.length === 1 ? linksTag(router.id) : membersTag(balancer))
    return links.length === 1 ? links : memberLinks(router, balancer, balancer.vipsAt(vip))
  }

  /** Adds the passes in which an uplink translates a published port to its VIP. */
  #addPublished(client: Client, balancer: VirtualBalancer): void {
    const { inbound, mac, addresses } = client.link
    for (const { tag, rules } of inbound === undefined ? [] : summaryOf(inbound).chains) {
      this.#packets.tags.push(tag)
      for (const { action, checks } of rules) {
        const [target] = action.kind === 'dnat' ? action.targets : []
        const onlyPort = checks.find(({ kind }) => kind === 'dstPorts')?.ranges[0]?.first
        if (onlyPort === undefined || !target || !balancer.listens(target.firstAddress)) continue
        const to = { mac, address: addresses[0]?.address ?? 0, onlyPort }
        this.#packets.send([client.vport], client, to, openAt('src', client), (key, waypoint) => {
          if (waypoint.step !== 'in:translated') return untilMember(key, waypoint)
          key[ipDstWord] = target.firstAddress
          if (hasGuardedPorts(key)) writeTpDst(key, target.firstPort)
          return true
        })
      }
    }
  }

  #addRemoteMembers(link: VirtualRouterPort, balancer: VirtualBalancer, vip: VirtualVip): void {
    const ids = [vip, undefined].flatMap(
      (target) => this.#topology.zones.waypoints.numberOf(entryWaypoint(link, target)) ?? [],
    )
    for (const { address, port, tag } of vip.members) {
      const workload = workloadAt(link.router, balancer.addressOf(address))
      this.#packets.tags.push(tag, workload?.tag ?? tag)
      for (const id of workload?.remote === undefined ? [] : ids) {
        const to = { mac: link.mac, address: addressOf(balancer, address) }
        const key = ipKeyOf([0], { mac: 0, address: externalOf(balancer) }, to)
        writeField(key, 'recirculation', id)
        writeField(key, 'ipProto', vip.protocol)
        writeTpDst(key, port)
        this.#packets.singles.push(key)
      }
    }
  }

  #addLocal(client: Client, member: Workload): void {
    const isHairpin = needsHairpin(client.link, member.link, member.port)
    for (const { address, port, vips } of servicesOf(member)) {
      const choose: Translate = (key, waypoint) => {
        const { step, vip } = waypoint
        if (step === 'vip' && !vips.includes(vip)) return false
        if (step === 'vip' || step === 'related') key.set(wordsOfAddress(member.address), ipDstWord)
        if (step === 'vip' && port !== anyPort) writeTpDst(key, port)
        return hideClient(key, waypoint)
      }
      const to = { mac: client.link.mac, address }
      this.#packets.send([client.vport], client, to, openAt('src', client), choose)
      const reverse: Translate = (key, { step }) => {
        if (isHairpin && step === 'fromMember') {
          writeField(key, 'ethDst', originMac + ownOrigin)
          key.set(wordsOfAddress(client.address), ipDstWord)
        } else key.set(wordsOfAddress(address), ipSrcWord)
        return true
      }
      for (const translate of throughUplink(client, reverse))
        this.#addReply(member, client, isHairpin, translate)
    }
  }

  #addRemote(path: TunnelPath, client: Client, member: Workload, isHairpin: boolean): void {
    const own = this.#topology.bindings.get(member.port.id)?.tunnelKey ?? 0
    const ingress = ingressOf(
      path,
      own ^ (isHairpin ? balancedErrands.hairpin : balancedErrands.plain),
    )
    this.#packets.send(
      ingress,
      { ...client, mac: member.link.mac },
      member,
      openAt('src', client),
      hideClient,
    )
    this.#addReply(member, client, isHairpin, (key) => {
      writeField(key, 'ethDst', originMac + originOfHost(path.host))
      return true
    })
  }

  #addReply(member: Workload, client: Client, isHairpin: boolean, translate: Translate): void {
    const to = { mac: member.link.mac, address: isHairpin ? member.gateway : client.address }
    this.#packets.send([member.vport], member, to, openAt('dst', client), translate)
  }
}

const untilMember: Translate = (_key, { step }) => step !== 'vip' && step !== 'related'

/** Returns the assumptions for a reply. The client's uplink has tracked the connection, or has not. */
function throughUplink({ link }: Client, translate: Translate): readonly Translate[] {
  const tracked: Translate = (key, waypoint) => {
    if (waypoint.step === 'out:mayAnswer')
      writeField(key, 'ctState', ctStates.tracked | ctStates.reply)
    return translate(key, waypoint)
  }
  return link.zone.isInDatapath ? [translate, tracked] : [translate]
}

const hideClient: Translate = (key, { step, ct }) => {
  if (step === 'member:hairpin' && typeof ct.nat === 'object')
    key.set(wordsOfAddress(ct.nat.firstAddress), ipSrcWord)
  return true
}

/** The VIPs with one address that lead to one port of a member. One search covers them. */
interface Service {
  readonly address: Address
  readonly port: number
  readonly vips: string[]
}

function servicesOf({ balancer, address }: Workload): readonly Service[] {
  const number =
    typeof address === 'number'
      ? address
      : balancer.serving.addresses.find((known) => addressOf(balancer, known) === address)
  if (number === undefined || !balancer.serves(number)) return []
  const services = new Map<string, Service>()
  for (const vip of balancer.vips)
    for (const { port } of vip.members.filter((member) => member.address === number)) {
      const name = `${vip.address} ${port}`
      const service = services.get(name) ?? {
        address: addressOf(balancer, vip.address),
        port,
        vips: [],
      }
      service.vips.push(vip.id)
      services.set(name, service)
    }
  return [...services.values()]
}

function membersTag({ tag, ipv6 }: VirtualBalancer): Tag {
  return servingTag(tag, ipv6 === undefined ? 0 : [0, 0, 0, 0], 0)
}

function memberLinks(
  router: VirtualRouter,
  balancer: VirtualBalancer,
  vips: readonly VirtualVip[],
): ReadonlySet<VirtualRouterPort> {
  const members = vips.flatMap((vip) => vip.members)
  return new Set(
    members.flatMap(({ address }) => linkTo(router, balancer.addressOf(address)) ?? []),
  )
}

function openAt(side: OpenAddress['side'], { open }: Client): OpenAddress | undefined {
  return open && { ...open, side }
}

function ingressOf({ output, dst }: TunnelPath, key: number): Ingress {
  return [output.kind === 'output' ? output.port : 0, key, tunnelSourceOf(dst)]
}

function addressOf(balancer: VirtualBalancer, number: number): Address {
  const address = balancer.addressOf(number)
  return typeof address === 'number' ? address : addressOf6(address)
}

function externalOf({ ipv6 }: VirtualBalancer): Address {
  return ipv6 === undefined ? external.ipv4 : external.ipv6
}
