/**
 * Which other hosts are to know of a connection: those whose exterior port it leaves by, and those
 * of the ports that share a stateful group with the port it comes in by or leaves by.
 */

import { placeOf } from '../../simulator/device/remote.ts'
import { floodBit, readKey } from '../../simulator/device/tunnel-key.ts'
import type { Change } from '../../topology/store/store.ts'

export class StatePeers {
  readonly #own: string
  /** Host of each bound port. */
  readonly #places = new Map<string, string>()
  /** Of ports without a host the one that they had last. */
  readonly #former = new Map<string, string>()
  /** Ports by tunnel key. */
  readonly #keys = new Map<number, string>()
  readonly #stateful = new Set<string>()
  readonly #groupsOf = new Map<string, readonly string[]>()
  readonly #membersOf = new Map<string, Set<string>>()
  /** Answers given before, until something changes. */
  readonly #known = new Map<string, readonly string[]>()

  constructor(own: string) {
    this.#own = own
  }

  hostOf(port: string): string | undefined {
    return this.#places.get(port)
  }

  /** The port, of any host, that the key of a tunnel's header is about. */
  portOfKey(key: number): string | undefined {
    return readKey(key & ~floodBit, (own) => this.#keys.get(own))?.port
  }

  /** Follows the store. Returns ports that came to this host from another, and which that was. */
  apply(changes: readonly Change[]): readonly (readonly [port: string, from: string])[] {
    const moved: [string, string][] = []
    for (const change of changes) {
      const { id } = change
      if (change.kind === 'binding' || change.kind === 'vtepPort') {
        const before = this.#places.get(id) ?? this.#former.get(id)
        const now = placeOf(change.value)?.host
        this.#former.delete(id)
        this.#keys.delete(change.before?.tunnelKey ?? 0)
        if (change.value?.tunnelKey !== undefined) this.#keys.set(change.value.tunnelKey, id)
        if (before !== undefined && before !== now && now === this.#own) moved.push([id, before])
        if (now !== undefined) this.#places.set(id, now)
        else if (this.#places.delete(id) && before !== undefined) this.#remember(id, before)
      } else if (change.kind === 'port') this.#join(id, change.value?.portGroups ?? none)
      else if (change.kind === 'portGroup') {
        if (change.value?.stateful === true) this.#stateful.add(id)
        else this.#stateful.delete(id)
      } else continue
      this.#known.clear()
    }
    return moved
  }

  /** The hosts, this one not among them, for packets that come in by a port and leave by others. */
  of(ingress: string, egress: readonly string[]): readonly string[] {
    const key = egress.length === 0 ? ingress : `${ingress} ${egress.join(' ')}`
    const known = this.#known.get(key)
    if (known !== undefined) return known
    const found = new Set<string>()
    for (const port of egress) this.#add(port, found)
    for (const port of [ingress, ...egress])
      for (const group of this.#groupsOf.get(port) ?? none)
        if (this.#stateful.has(group))
          for (const member of this.#membersOf.get(group) ?? none) this.#add(member, found)
    found.delete(this.#own)
    const hosts = [...found].sort()
    if (this.#known.size >= knownMax) this.#known.clear()
    this.#known.set(key, hosts)
    return hosts
  }

  /** The next host of the port asks this one for its connections. */
  #remember(port: string, host: string): void {
    this.#former.set(port, host)
    for (const oldest of this.#former.keys()) {
      if (this.#former.size <= formerMax) return
      this.#former.delete(oldest)
    }
  }

  #add(port: string, hosts: Set<string>): void {
    const host = this.#places.get(port)
    if (host !== undefined) hosts.add(host)
  }

  #join(port: string, groups: readonly string[]): void {
    for (const group of this.#groupsOf.get(port) ?? none) {
      const members = this.#membersOf.get(group)
      members?.delete(port)
      if (members?.size === 0) this.#membersOf.delete(group)
    }
    if (groups.length === 0) {
      this.#groupsOf.delete(port)
      return
    }
    this.#groupsOf.set(port, groups)
    for (const group of groups) {
      const members = this.#membersOf.get(group) ?? new Set()
      this.#membersOf.set(group, members.add(port))
    }
  }
}

const none: readonly string[] = []
/** Answers kept at once. */
const knownMax = 16_384
/** Ports remembered that have no host. */
const formerMax = 16_384
