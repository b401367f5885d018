/** Compilation of this host's DNS proxy and of the containers that it serves. */
import { isDeepStrictEqual } from 'node:util'
import { parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import { addressOf } from '../../topology/cidr.ts'
import type { Binding, Endpoint, Network } from '../../topology/model.ts'
import { dnsProxyPortId, isDnsClient } from '../../topology/policy/dns-proxy.ts'
import { namespaceMark } from '../../topology/references.ts'
import type { Change } from '../../topology/store/store.ts'
import type { VirtualBridgePort, VirtualPort } from '../device/device.ts'
import type { DnsClient } from '../device/workload.ts'
import type { AnyAddress, Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'

/** The addresses of the containers' own DNS servers, by endpoint. */
export type OwnServers = ReadonlyMap<string, readonly string[]>

type Placed = Pick<Devices, 'ports'> & { readonly bindings: ReadonlyMap<string, Binding> }

/** Maintains `dnsClient` and `dnsRelay` of each bridge port. */
export class DnsClients {
  /** The port of this host's proxy. */
  proxy: VirtualPort | undefined
  readonly #host: string
  /** The endpoints of this host, by id and by network namespace. */
  readonly #endpoints = new Map<string, Endpoint>()
  readonly #namespaces = new Map<string, Set<string>>()
  readonly #networks = new Map<string, Network>()
  #servers: OwnServers = new Map()

  constructor(host: string) {
    this.#host = host
  }

  /** Whether any container has its own servers. */
  get hasServers(): boolean {
    return this.#servers.size > 0
  }

  /** Applies a batch after the ports, and pushes the tags of the flows that depend on the result. */
  apply(changes: readonly Change[], devices: Placed, tags: Tag[]): void {
    const touched = new Set<string>()
    for (const { kind, id, value } of changes)
      if (kind === 'endpoint') this.#changeEndpoint(id, value, touched)
      else if (kind === 'network') this.#changeNetwork(id, value, touched)
      else if ((kind === 'port' || kind === 'binding') && this.#endpoints.has(id)) touched.add(id)
    const proxy = devices.ports.get(dnsProxyPortId(this.#host))
    const isProxyNew = proxy !== this.proxy
    this.proxy = proxy
    for (const id of isProxyNew ? [...touched, ...this.#endpoints.keys()] : touched)
      this.#update(id, devices, isProxyNew, tags)
  }

  /** Replaces the servers of all containers, and returns the tags of the flows that depend on them. */
  setServers(servers: OwnServers, devices: Placed): readonly Tag[] {
    const ids = new Set([...this.#servers.keys(), ...servers.keys()])
    const tags: Tag[] = []
    this.#servers = servers
    for (const id of ids) this.#update(id, devices, false, tags)
    return tags
  }

  #update(id: string, { ports, bindings }: Placed, isProxyNew: boolean, tags: Tag[]): void {
    const port = ports.get(id)
    if (port?.kind !== 'bridge') return
    const client = this.#compile(this.#endpoints.get(id))
    const relay = client && this.#compileRelay(id, bindings.get(id)?.tunnelKey)
    const isSame =
      isDeepStrictEqual([client, relay?.servers], [port.dnsClient, port.dnsRelay?.servers]) &&
      relay?.tunnelKey === port.dnsRelay?.tunnelKey
    if (!isSame || (isProxyNew && client)) tags.push(port.tag)
    port.dnsClient = client
    port.dnsRelay = relay
  }

  #compileRelay(id: string, tunnelKey: number | undefined): VirtualBridgePort['dnsRelay'] {
    const { proxy } = this
    const servers = (this.#servers.get(id) ?? []).flatMap((text): AnyAddress[] => {
      const address = parseIp(text) ?? parseIpv6(text)
      if (address === undefined) return []
      return [typeof address === 'bigint' ? wordsOf6(address) : address]
    })
    if (servers.length === 0 || proxy === undefined || tunnelKey === undefined) return undefined
    return { servers, proxy, tunnelKey }
  }

  #changeEndpoint(id: string, value: Endpoint | undefined, touched: Set<string>): void {
    const before = this.#endpoints.get(id)
    const after = value?.host === this.#host && value
    if (after) this.#endpoints.set(id, after)
    else this.#endpoints.delete(id)
    for (const [at, endpoint] of [before, after].entries()) {
      if (!endpoint) continue
      const namespace = namespaceOf(endpoint)
      const ids = this.#namespaces.get(namespace) ?? new Set()
      for (const affected of ids.add(id)) touched.add(affected)
      if (at === 0) ids.delete(id)
      if (ids.size === 0) this.#namespaces.delete(namespace)
      else this.#namespaces.set(namespace, ids)
    }
  }

  #changeNetwork(id: string, value: Network | undefined, touched: Set<string>): void {
    const before = this.#networks.get(id)
    if (value === undefined) this.#networks.delete(id)
    else this.#networks.set(id, value)
    if (before?.internal === value?.internal && before?.routerPort === value?.routerPort) return
    for (const endpoint of this.#endpoints.values())
      if (endpoint.network === id) touched.add(endpoint.id)
  }

  #compile(endpoint: Endpoint | undefined): DnsClient | undefined {
    if (endpoint === undefined) return undefined
    const ids = [...(this.#namespaces.get(namespaceOf(endpoint)) ?? [])]
    const siblings = ids.flatMap((id) => this.#endpoints.get(id) ?? [])
    const network = this.#networks.get(endpoint.network)
    if (!isDnsClient(endpoint, siblings, network)) return undefined
    const address6 = endpoint.address6 && parseIpv6(addressOf(endpoint.address6))
    return {
      mac: parseMac(endpoint.mac) ?? 0,
      address: endpoint.address === undefined ? undefined : parseIp(addressOf(endpoint.address)),
      address6: typeof address6 === 'bigint' ? wordsOf6(address6) : undefined,
      routerPort: network?.routerPort,
    }
  }
}

function namespaceOf(endpoint: Endpoint): string {
  return namespaceMark(endpoint) ?? endpoint.id
}
