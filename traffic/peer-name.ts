/** Display names for the peers in traffic listings. */

import { hostOnlyNetworks, routerAddressOf, servedNetworks } from '../gateway/uplink/link.ts'
import { portMappingsOf } from '../gateway/uplink/port-mapping.ts'
import { displayName } from '../names/names.ts'
import { addressOf } from '../topology/cidr.ts'
import type { Endpoint, Uplink, Vip } from '../topology/model.ts'
import { isLocalContainerAddress } from '../topology/policy/local-containers.ts'
import type { Reader } from '../topology/store/store.ts'
import { vipsAt } from '../trace/packet.ts'
import { indexed } from '../values/cache.ts'
import type { End } from './connection.ts'

/** Isolated networks may use the same address. */
const endpointsAt = indexed(({ address, address6 }: Endpoint) =>
  [address, address6].map((cidr) => cidr?.split('/')[0]),
)

/** Resolves a peer to its container name, or else its address, or else a description of its port. */
export class PeerNames {
  readonly #reader: Reader
  readonly #names: ReadonlyMap<string, string>

  constructor(reader: Reader, names: ReadonlyMap<string, string>) {
    this.#reader = reader
    this.#names = names
  }

  /** Returns a peer's name. If several endpoints have its address, the one closest to `other` is chosen. */
  nameOf({ port, address }: End, other: End): string {
    if (isLocalContainerAddress(address)) return 'local-containers'
    const uplink = this.#reader.get('uplink', port)
    if (uplink !== undefined) return this.#isHost(uplink, address) ? 'host' : address || 'outside'
    const endpoint = this.endpointOf({ port, address }, other)
    if (endpoint !== undefined) return displayName(endpoint, this.#names)
    // Without a protocol and a port, only a name that all VIPs of the address have is right.
    const vips = this.#onRouterOf(other, vipsAt(this.#reader.list('vip'), address))
    const [name, ...others] = new Set(vips.map((vip) => this.nameOfVip(vip)))
    return (others.length === 0 && name) || address || this.#portName(port)
  }

  nameOfVip({ id, name, address }: Vip): string {
    return name ?? this.#names.get(id) ?? address
  }

  /**
   * Returns the name, the address and the port of the VIP that a client has dialed, if there is one. The host forwards
   * a published port of a VIP to the router's address on the uplink.
   */
  vipFieldsOf(
    server: End,
    client: End,
    { protocol, port }: { readonly protocol: string; readonly port: number },
  ): { readonly to: string; readonly dst: string; readonly port: number } | undefined {
    const reader = this.#reader
    const uplink = reader.get('uplink', client.port)
    const isPublished = uplink !== undefined && routerAddressOf(uplink) === server.address
    const mapping = (isPublished ? portMappingsOf(reader, uplink) : []).find(
      (one) => one.protocol === protocol && one.linkPort === port,
    )
    const atAddress = this.#onRouterOf(client, vipsAt(reader.list('vip'), server.address))
    const withPort = (wanted: number) =>
      atAddress.find((one) => one.protocol === protocol && one.port === wanted)
    const vip = reader.get('vip', mapping?.endpoint) ?? withPort(port) ?? withPort(0)
    return vip && { to: this.nameOfVip(vip), dst: vip.address, port: mapping?.port ?? port }
  }

  /** Returns the id of the endpoint that gives a peer its name. */
  endpointOf({ port, address }: End, other: End): string | undefined {
    if (this.#reader.get('uplink', port) !== undefined) return undefined
    // A short-lived container may have left the store, while its name is still known.
    const isEndpoint = this.#names.has(port) || this.#reader.get('endpoint', port) !== undefined
    return isEndpoint ? port : this.#find(address, other)?.id
  }

  /** Returns the VIPs that are on the router of a peer. */
  #onRouterOf({ port }: End, vips: readonly Vip[]): readonly Vip[] {
    const reader = this.#reader
    const network = reader.get('network', reader.get('endpoint', port)?.network)
    const router = (network ?? reader.get('uplink', port))?.router
    return vips.filter((vip) => reader.get('loadBalancer', vip.loadBalancer)?.router === router)
  }

  /** The host sends through an uplink from its address on the link, or from a network's gateway address. */
  #isHost({ router, host, hostAddress }: Uplink, address: string): boolean {
    const reader = this.#reader
    const networks = [...servedNetworks(reader, router), ...hostOnlyNetworks(reader, host, router)]
    const gateways = networks.flatMap(({ subnets, subnets6 }) =>
      [...subnets, ...subnets6].flatMap(({ gateway }) => gateway ?? []),
    )
    return [hostAddress, ...gateways].some((cidr) => addressOf(cidr) === address)
  }

  #portName(port: string): string {
    if (port === '') return 'several'
    const binding = this.#reader.get('binding', port)
    return binding?.interface ?? displayName(port, this.#names)
  }

  #find(address: string, { port, address: otherAddress }: End): Endpoint | undefined {
    const endpoints = this.#reader.list('endpoint')
    const found = endpointsAt(endpoints, address)
    if (found.length < 2) return found[0]
    const other = this.#reader.get('endpoint', port) ?? endpointsAt(endpoints, otherAddress)[0]
    const router = (attachment: Endpoint | undefined) =>
      this.#reader.get('network', attachment?.network)?.router
    return (
      found.find(({ network }) => network === other?.network) ??
      found.find(
        (attachment) => router(attachment) !== undefined && router(attachment) === router(other),
      )
    )
  }
}
