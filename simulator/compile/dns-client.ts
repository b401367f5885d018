/** Compilation of this host's DNS proxy and of the containers that it serves. */
import { isDeepStrictEqual } from 'node:util'
import { parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import { addressOf } from '../../topology/cidr.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { dnsProxyPortId, isDnsClient } from '../../topology/policy/dns-proxy.ts'
import { namespaceMark } from '../../topology/references.ts'
import type { Change } from '../../topology/store/store.ts'
import type { VirtualPort } from '../device/device.ts'
import type { DnsClient } from '../device/workload.ts'
import type { Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'

/** Maintains `dnsClient` of each bridge port. */
export class DnsClients {
  /** The port of this host's proxy. */
  proxy: VirtualPort | undefined
  readonly #host: string
  /** The endpoints of this host, by id and by network namespace. */
  readonly #endpoints = new Map<string, Endpoint>()
  readonly #namespaces = new Map<string, Set<string>>()
  readonly #networks = new Map<string, Network>()

  constructor(host: string) {
    this.#host = host
  }

  /** Applies a batch after the ports, and pushes the tags of the flows that depend on the result. */
  apply(changes: readonly Change[], { ports }: Devices, tags: Tag[]): void {
    const touched = new Set<string>()
    for (const { kind, id, value } of changes)
      if (kind === 'endpoint') this.#changeEndpoint(id, value, touched)
      else if (kind === 'network') this.#changeNetwork(id, value, touched)
      else if (kind === 'port' && this.#endpoints.has(id)) touched.add(id)
    const proxy = ports.get(dnsProxyPortId(this.#host))
    const isProxyNew = proxy !== this.proxy
    this.proxy = proxy
    for (const id of isProxyNew ? [...touched, ...this.#endpoints.keys()] : touched) {
      const port = ports.get(id)
      if (port?.kind !== 'bridge') continue
      const client = this.#compile(this.#endpoints.get(id))
      if (!isDeepStrictEqual(client, port.dnsClient) || (isProxyNew && client)) tags.push(port.tag)
      port.dnsClient = client
    }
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
    if (before?.internal === value?.internal) return
    for (const endpoint of this.#endpoints.values())
      if (endpoint.network === id) touched.add(endpoint.id)
  }

  #compile(endpoint: Endpoint | undefined): DnsClient | undefined {
    if (endpoint === undefined) return undefined
    const ids = [...(this.#namespaces.get(namespaceOf(endpoint)) ?? [])]
    const siblings = ids.flatMap((id) => this.#endpoints.get(id) ?? [])
    if (!isDnsClient(endpoint, siblings, this.#networks.get(endpoint.network))) return undefined
    const address6 = endpoint.address6 && parseIpv6(addressOf(endpoint.address6))
    return {
      mac: parseMac(endpoint.mac) ?? 0,
      address: endpoint.address === undefined ? undefined : parseIp(addressOf(endpoint.address)),
      address6: typeof address6 === 'bigint' ? wordsOf6(address6) : undefined,
    }
  }
}

function namespaceOf(endpoint: Endpoint): string {
  return namespaceMark(endpoint) ?? endpoint.id
}
