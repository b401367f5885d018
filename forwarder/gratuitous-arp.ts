/**
 * Gratuitous ARP from router ports (RFC 5227 section 2.3). Without it, a physical router would keep using the
 * old MAC address of a floating IP or VIP, and a switch would keep forwarding to the previous gateway host.
 */
import { parseCidr, parseIp } from '../packet/address.ts'
import { buildArpRequest } from '../packet/build.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import type { VirtualRouterPort } from '../simulator/device/device.ts'
import { repliesFor } from '../simulator/router/router.ts'
import type { Change } from '../topology/store/store.ts'

const limits = {
  /** The announcements per address. Other hosts may apply the change later than this one. */
  times: 3,
  /** The number of queued addresses, and the number that are sent per tick. */
  waiting: 20_000,
  atOnce: 200,
} as const

interface Due {
  readonly port: string
  readonly address: number
  readonly times: number
}

/** The announcements that this host has to send. */
export class GratuitousArp {
  readonly #topology: VirtualTopology
  readonly #due: Due[] = []

  constructor(topology: VirtualTopology) {
    this.#topology = topology
  }

  get size(): number {
    return this.#due.length
  }

  /** Applies a batch after the topology. */
  apply(changes: readonly Change[]): void {
    const { host } = this.#topology
    for (const change of changes) {
      if (change.kind === 'port') this.#noteAddresses(change)
      if (change.kind === 'vip') this.#noteVip(change)
      if (change.kind === 'binding' && change.value?.host === host && change.before?.host !== host)
        this.#noteCable(change.id)
    }
  }

  /** Sends the next announcements. Call it once a second. */
  tick(send: (port: string, frame: Uint8Array) => void): void {
    for (const due of this.#due.splice(0, limits.atOnce)) {
      const { address, times } = due
      const port = this.#topology.ports.get(due.port)
      if (port?.kind !== 'router' || !repliesFor(port, address)) continue
      send(port.id, buildArpRequest({ sha: port.mac, spa: address, tpa: address }))
      if (times > 1) this.#due.push({ ...due, times: times - 1 })
    }
  }

  #noteAddresses({ id, before, value }: Change<'port'>): void {
    if (value?.kind !== 'router' || value.gratuitousArp !== true) return
    if (!this.#topology.isFirstHost) return
    const known = new Set(before?.kind === 'router' ? before.addresses : [])
    for (const text of value.addresses)
      if (!known.has(text)) this.#add(id, parseCidr(text)?.address)
  }

  #noteVip({ before, value }: Change<'vip'>): void {
    const address = value && parseIp(value.address)
    if (value === undefined || address === undefined || !this.#topology.isFirstHost) return
    const { loadBalancer, adminUp } = value
    if (
      before?.address === value.address &&
      before.loadBalancer === loadBalancer &&
      before.adminUp === adminUp
    )
      return
    const router = this.#topology.routers.get(this.#topology.balancers.routerOf(loadBalancer))
    for (const port of router?.ports ?? [])
      if (port.gratuitousArp && repliesFor(port, address)) this.#add(port.id, address)
  }

  /** Handles a newly bound port to a physical network. One address per router suffices to update the switches. */
  #noteCable(id: string): void {
    const cable = this.#topology.ports.get(id)
    if (cable?.kind !== 'bridge' || cable.vm !== undefined) return
    if (cable.bridge.routerPorts.size > 0) return
    const routers = cable.bridge.ports.flatMap(({ peer }): VirtualRouterPort[] =>
      peer?.kind === 'bridge' ? [...peer.bridge.routerPorts] : [],
    )
    for (const port of routers)
      if (port.gratuitousArp) this.#add(port.id, port.addresses[0]?.address)
  }

  #add(port: string, address: number | undefined): void {
    if (address !== undefined && this.#due.length < limits.waiting)
      this.#due.push({ port, address, times: limits.times })
  }
}
