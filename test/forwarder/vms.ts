/**
 * Simulated VMs on the overlay ports of a cluster. They reply to ARP requests and neighbour solicitations,
 * resolve their gateway, and record the datagrams that they receive.
 */
import { formatIp, formatMac, parseIpv6, parseMac } from '../../packet/address.ts'
import {
  buildNeighborAdvertisement,
  buildNeighborSolicitation,
  readNeighborMessage,
} from '../../packet/build6.ts'
import { type FlowKey, readField } from '../../packet/flow-key.ts'
import { frame } from '../packet/frame.ts'
import type { Cluster, Delivered } from './cluster.ts'
import { keyOf } from './world.ts'

/** A VM on an overlay port. */
export interface Vm {
  readonly port: string
  readonly mac: string
  readonly addresses: string[]
  readonly gateway: string
  /** Whether the VM accepts TCP connections. */
  isServing?: boolean
}

const everyone = 'ff:ff:ff:ff:ff:ff'

/** The VMs of a cluster. */
export class Vms {
  readonly #cluster: Cluster
  readonly #vms = new Map<string, Vm>()
  /** The ports that have received a datagram. */
  #received: string[] = []

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  add(vm: Vm): Vm {
    this.#vms.set(vm.port, vm)
    return vm
  }

  remove(port: string): void {
    this.#vms.delete(port)
  }

  /** Sends a datagram through the gateway. Returns the ports that receive it within `withinMs`. */
  send(from: Vm, to: string, withinMs = 200): string[] {
    const [own = ''] = from.addresses.filter(
      (address) => address.includes(':') === to.includes(':'),
    )
    const eth = `eth(src=${from.mac},dst=${from.gateway})`
    const text = to.includes(':')
      ? `${eth},eth_type(0x86dd),ipv6(src=${own},dst=${to},proto=17,tclass=0,hlimit=64,frag=no),udp(src=7,dst=7)`
      : `${eth},eth_type(0x0800),ipv4(src=${own},dst=${to},proto=17,tos=0,ttl=64,frag=no),udp(src=7,dst=7)`
    this.#received = []
    this.#cluster.send(from.port, frame(text))
    this.run(withinMs)
    return this.#received
  }

  /** Requests the MAC address of `target`, as a booting VM does for its gateway. */
  resolve({ port, mac, addresses }: Vm, target: string): void {
    this.#cluster.send(port, arp({ op: 1, mac, from: addresses[0] ?? '', to: target }))
    this.run(20)
  }

  /** Announces an address by gratuitous ARP or an unsolicited neighbour advertisement. */
  announce({ port, mac }: Vm, address: string): void {
    const number = parseMac(mac) ?? 0
    const target = parseIpv6(address)
    const bytes =
      target === undefined
        ? arp({ op: 1, mac, from: address, to: address })
        : buildNeighborAdvertisement(probeOf(target, number), { mac: number, isRouter: false })
    this.#cluster.send(port, bytes)
    this.run(50)
  }

  /** Advances the clock and lets the VMs reply. */
  run(ms: number): void {
    const { delivered } = this.#cluster
    for (let left = ms; left > 0; left -= 5) {
      for (const delivery of delivered.splice(0)) this.#take(delivery)
      this.#cluster.run(5)
    }
    for (const delivery of delivered.splice(0)) this.#take(delivery)
  }

  #take({ interface: port, frame: bytes }: Delivered): void {
    const vm = this.#vms.get(port)
    if (vm === undefined) return
    const { mac, addresses } = vm
    const key = keyOf(bytes)
    const dst = formatMac(readField(key, 'ethDst'))
    if (key[8] === 0x0806) {
      const target = formatIp(readField(key, 'ipDst'))
      const asker = {
        address: formatIp(readField(key, 'ipSrc')),
        mac: formatMac(readField(key, 'arpSha')),
      }
      if (readField(key, 'arpOp') !== 1 || !addresses.includes(target) || asker.address === target)
        return
      this.#cluster.send(
        port,
        arp({ op: 2, mac, from: target, to: asker.address, toMac: asker.mac }),
      )
      return
    }
    const solicitation = key[8] === 0x86dd ? readNeighborMessage(bytes) : undefined
    if (solicitation?.kind === 'neighborSolicitation') {
      if (addresses.some((address) => parseIpv6(address) === solicitation.target))
        this.#cluster.send(
          port,
          buildNeighborAdvertisement(solicitation, { mac: parseMac(mac) ?? 0, isRouter: false }),
        )
      return
    }
    if (dst !== mac) return
    const protocol = readField(key, 'ipProto')
    if (protocol === 17) this.#received.push(port)
    if (protocol === 6 && vm.isServing === true && readField(key, 'tcpFlags') === 2)
      this.#cluster.send(port, synAck(vm, key))
  }
}

function probeOf(target: bigint, mac: number) {
  const message = readNeighborMessage(buildNeighborSolicitation({ mac, src: 0n, target }))
  if (message === undefined) throw new RangeError('cannot build a solicitation for the address')
  return message
}

function synAck({ mac, gateway }: Vm, key: FlowKey): Uint8Array {
  const [src, dst] = [formatIp(readField(key, 'ipDst')), formatIp(readField(key, 'ipSrc'))]
  const ports = `src=${readField(key, 'tpDst')},dst=${readField(key, 'tpSrc')}`
  return frame(
    `eth(src=${mac},dst=${gateway}),eth_type(0x0800),` +
      `ipv4(src=${src},dst=${dst},proto=6,tos=0,ttl=64,frag=no),tcp(${ports}),tcp_flags(0x12)`,
  )
}

interface Arp {
  readonly op: 1 | 2
  readonly mac: string
  readonly from: string
  readonly to: string
  readonly toMac?: string
}

function arp({ op, mac, from, to, toMac }: Arp): Uint8Array {
  const tha = toMac ?? '00:00:00:00:00:00'
  return frame(
    `eth(src=${mac},dst=${toMac ?? everyone}),eth_type(0x0806),` +
      `arp(sip=${from},tip=${to},op=${op},sha=${mac},tha=${tha})`,
  )
}
