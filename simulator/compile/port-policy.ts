/** The parts of network policies that are not chains: resolved addresses, TLS connections and counts. */

import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import type { Endpoint } from '../../topology/model.ts'
import { isEnforced } from '../../topology/policy/list.ts'
import type { Change } from '../../topology/store/store.ts'
import type { VirtualBridge } from '../device/device.ts'
import { TlsConnections } from '../state/tls-connections.ts'
import { type Growth, Memberships } from '../table/group-table.ts'
import { learnedBlocksTag, linksTag, rejectionsTag, type Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'

/** An address that a container has resolved, in the group of the DNS entry that allows the name. */
export interface ResolvedAddress {
  readonly port: string
  readonly group: string
  readonly address: string
}

/** The flows that a change of resolved addresses ends, and those that it only narrows. */
export interface ResolvedChange {
  readonly tags: readonly Tag[]
  readonly grown: readonly Growth[]
}

/** Maintains `resolved`, `tls` and `awaitsNames` of each bridge port and `ingressLists` of each bridge. */
export class PortPolicies {
  readonly #host: string
  /** The endpoints that have a policy. */
  readonly #endpoints = new Map<string, Endpoint>()
  /** The resolved addresses of this host's endpoints. They outlive a change of the port, but not the endpoint. */
  readonly #resolved = new Map<string, Memberships>()
  /** The same for the connections whose server name is read. */
  readonly #tls = new Map<string, TlsConnections>()
  /** The ids of the objects whose Docker names are stored. */
  readonly #named = new Set<string>()
  /** The bridge on which each ingress list is counted. */
  readonly #counted = new Map<string, VirtualBridge>()

  constructor(host: string) {
    this.#host = host
  }

  /** Applies a batch after the ports, and pushes the tags of the flows that depend on the result. */
  apply(changes: readonly Change[], { ports }: Devices, tags: Tag[]): void {
    for (const { kind, id, value } of changes) {
      if (kind === 'dockerName' && value !== undefined) this.#named.add(id)
      else if (kind === 'dockerName') this.#named.delete(id)
      else if (kind === 'endpoint' && value?.policy !== undefined) this.#endpoints.set(id, value)
      else if (kind === 'endpoint' ? !this.#endpoints.delete(id) : kind !== 'port') continue
      const endpoint = this.#endpoints.get(id)
      const found = ports.get(id)
      const port = found?.kind === 'bridge' ? found : undefined
      const policy = endpoint?.policy
      const isCounted = policy?.ingress !== undefined && isEnforced(policy)
      this.#count(id, isCounted ? port?.bridge : undefined, tags)
      const resolved = this.#tableOf(id, endpoint)
      const tls = this.#connectionsOf(id, endpoint)
      const isOfDocker = endpoint?.sandbox !== undefined && endpoint.cni === undefined
      const awaitsNames = resolved !== undefined && isOfDocker && !this.#named.has(id)
      if (port !== undefined && port.awaitsNames !== awaitsNames) {
        port.awaitsNames = awaitsNames
        tags.push(rejectionsTag(port.zone.number))
      }
      if (port === undefined || (port.resolved === resolved && port.tls === tls)) continue
      port.resolved = resolved
      port.tls = tls
      tags.push(port.tag)
    }
  }

  /** Adds or removes resolved addresses. It ignores ports without an egress list. */
  setResolved(addresses: readonly ResolvedAddress[], isMember: boolean): ResolvedChange {
    const tags: Tag[] = []
    const grown: Growth[] = []
    for (const { port, group, address: text } of addresses) {
      const address6 = parseIpv6(text)
      const address = address6 === undefined ? parseIp(text) : wordsOf6(address6)
      if (address === undefined) continue
      if (isMember) this.#resolved.get(port)?.join(group, address, tags, grown)
      else this.#resolved.get(port)?.leave(group, address, tags)
    }
    return { tags, grown }
  }

  #tableOf(id: string, endpoint: Endpoint | undefined): Memberships | undefined {
    // The DNS names may be in another list of the container.
    if (endpoint?.host !== this.#host || endpoint.policy?.egress === undefined)
      this.#resolved.delete(id)
    else if (!this.#resolved.has(id)) this.#resolved.set(id, new Memberships(learnedBlocksTag(id)))
    return this.#resolved.get(id)
  }

  #connectionsOf(id: string, endpoint: Endpoint | undefined): TlsConnections | undefined {
    const { egress, observes = false } = endpoint?.policy ?? {}
    if (endpoint?.host !== this.#host || (egress === undefined && !observes)) this.#tls.delete(id)
    else if (this.#tls.get(id)?.isPassive !== observes)
      this.#tls.set(id, new TlsConnections(id, observes))
    return this.#tls.get(id)
  }

  #count(id: string, bridge: VirtualBridge | undefined, tags: Tag[]): void {
    const before = this.#counted.get(id)
    if (before === bridge) return
    if (before !== undefined && --before.ingressLists === 0) tags.push(linksTag(before.id))
    if (bridge !== undefined && ++bridge.ingressLists === 1) tags.push(linksTag(bridge.id))
    if (bridge === undefined) this.#counted.delete(id)
    else this.#counted.set(id, bridge)
  }
}
