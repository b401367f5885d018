/**
 * Compilation of the containers behind ports. They are derived from endpoints, so source validation also
 * applies to containers that an earlier release attached.
 */
import { parseMac } from '../../packet/address.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import type { Endpoint } from '../../topology/model.ts'
import { isEnforced } from '../../topology/policy/list.ts'
import type { Change } from '../../topology/store/store.ts'
import { valueAt } from '../../values/lookup.ts'
import type { Sources, VirtualContainer } from '../device/workload.ts'
import { memberAddressTag, siblingsTag, type Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'
import { addSource } from './workload.ts'

/** Maintains the `container` of each bridge port. */
export class Containers {
  readonly #endpoints = new Map<string, Endpoint>()
  /** The ids of the endpoints of each network namespace. */
  readonly #bySandbox = new Map<string, Set<string>>()
  readonly #memberAddresses = new Map<string, number>()

  /** Applies a batch after the ports. Pushes the tags of flows whose validation may have changed. */
  apply(changes: readonly Change[], { ports }: Devices, tags: Tag[]): void {
    const touched = new Set<string>()
    for (const change of changes) {
      if (change.kind === 'endpoint') this.#change(change.id, change.value, touched, tags)
      const port = change.kind === 'port' ? ports.get(change.id) : undefined
      if (port?.kind === 'bridge' && port.container === undefined) touched.add(port.id)
    }
    for (const id of touched) {
      const port = ports.get(id)
      const endpoint = this.#endpoints.get(id)
      if (port?.kind !== 'bridge' || (port.container ?? endpoint) === undefined) continue
      const isValidated = endpoint !== undefined && !endpoint.allowedAddresses?.includes('any')
      port.container = isValidated
        ? new Container(endpoint, () => this.#siblingsOf(endpoint), this.#memberAddresses)
        : undefined
      tags.push(siblingsTag(id))
      // Only flows on the port's own host depend on its validation.
      if (port.vport !== 0) tags.push(port.tag)
    }
  }

  #change(id: string, value: Endpoint | undefined, touched: Set<string>, tags: Tag[]): void {
    const before = this.#endpoints.get(id)
    if (value === undefined) this.#endpoints.delete(id)
    else this.#endpoints.set(id, value)
    if (
      before !== undefined &&
      value !== undefined &&
      fingerprintOf(before) === fingerprintOf(value)
    )
      return
    touched.add(id)
    if (before !== undefined) this.#index(before, -1, touched, tags)
    if (value !== undefined) this.#index(value, 1, touched, tags)
  }

  #index(endpoint: Endpoint, step: 1 | -1, touched: Set<string>, tags: Tag[]): void {
    for (const address of isMember(endpoint) ? addressesOfEndpoint(endpoint) : []) {
      const count = (this.#memberAddresses.get(address) ?? 0) + step
      if (count === 0) this.#memberAddresses.delete(address)
      else this.#memberAddresses.set(address, count)
      tags.push(memberAddressTag(address))
    }
    const sandbox = sandboxOf(endpoint)
    if (sandbox === undefined) return
    const ids = this.#bySandbox.get(sandbox) ?? new Set()
    if (step === 1) ids.add(endpoint.id)
    else ids.delete(endpoint.id)
    if (ids.size === 0) this.#bySandbox.delete(sandbox)
    else this.#bySandbox.set(sandbox, ids)
    for (const id of ids) touched.add(id)
  }

  #siblingsOf(endpoint: Endpoint): readonly Endpoint[] {
    const ids = valueAt(this.#bySandbox, sandboxOf(endpoint)) ?? []
    return [...ids].flatMap((id) => (id === endpoint.id ? [] : (this.#endpoints.get(id) ?? [])))
  }
}

type Compiled = Pick<VirtualContainer, 'sources' | 'byMac' | 'subnets'>

/** A container that is compiled on first use. Every host has all endpoints, but validates only its local ones. */
class Container implements VirtualContainer {
  readonly isMember: boolean
  readonly memberAddresses: ReadonlyMap<string, number>
  readonly #endpoint: Endpoint
  readonly #siblings: () => readonly Endpoint[]
  #compiled: Compiled | undefined

  constructor(
    endpoint: Endpoint,
    siblings: () => readonly Endpoint[],
    memberAddresses: ReadonlyMap<string, number>,
  ) {
    this.isMember = isMember(endpoint)
    this.memberAddresses = memberAddresses
    this.#endpoint = endpoint
    this.#siblings = siblings
  }

  get siblings(): readonly string[] {
    return this.#siblings().map(({ id }) => id)
  }

  get sources(): Sources {
    return this.#compile().sources
  }

  get byMac(): Compiled['byMac'] {
    return this.#compile().byMac
  }

  get subnets(): Sources {
    return this.#compile().subnets
  }

  #compile(): Compiled {
    if (this.#compiled !== undefined) return this.#compiled
    const { mac, address, address6, allowedAddresses = [] } = this.#endpoint
    // Linux replies to ARP for all its addresses on any interface, and routes regardless of the source.
    const owners = [this.#endpoint, ...(this.isMember ? [] : this.#siblings())]
    const own = owners
      .flatMap(addressesOfEndpoint)
      .map((address) => `${address}/${address.includes(':') ? 128 : 32}`)
    const sources: Sources = { ipv4: [], ipv6: [] }
    const subnets: Sources = { ipv4: [], ipv6: [] }
    for (const text of [...own, ...allowedAddresses]) addSource(sources, text)
    for (const text of [address, address6]) addSource(subnets, text ?? '')
    const macs = [mac, ...allowedAddresses].flatMap((text) => parseMac(text) ?? [])
    this.#compiled = { sources, subnets, byMac: new Map(macs.map((mac) => [mac, sources])) }
    return this.#compiled
  }
}

function isMember({ securityGroups, groupsLabel, policy }: Endpoint): boolean {
  return securityGroups !== undefined || groupsLabel !== undefined || isEnforced(policy)
}

function sandboxOf({ host, sandbox, cni }: Endpoint): string | undefined {
  const namespace = cni?.container ?? sandbox
  return namespace === undefined ? undefined : `${host} ${namespace}`
}

/**
 * Returns a fingerprint of the inputs to validation. Other changes, such as published ports, must not remove
 * flows.
 */
function fingerprintOf(endpoint: Endpoint): string {
  const { mac, address, address6, allowedAddresses } = endpoint
  return [mac, address, address6, allowedAddresses, isMember(endpoint), sandboxOf(endpoint)].join()
}
