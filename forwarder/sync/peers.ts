/**
 * Selection of the hosts to which a connection is replicated: the hosts of its egress ports, and the hosts of
 * all ports that share a stateful port group with its ingress or egress port.
 */

import { placeOf } from '../../simulator/device/remote.ts'
import { readKey } from '../../simulator/device/tunnel-key.ts'
import type { Change } from '../../topology/store/store.ts'

/** The hosts from which the next host of a port fetches its connections. */
interface Former {
  /** The latest comes first. */
  readonly hosts: readonly string[]
  /** The time at which the port has reached its current host. */
  arrivedMs?: number
}

/** Tracks bindings and port groups to select replication targets. */
export class StatePeers {
  readonly #own: string
  /** The host of each bound port. */
  readonly #places = new Map<string, string>()
  readonly #former = new Map<string, Former>()
  /** The ports by tunnel key. */
  readonly #keys = new Map<number, string>()
  readonly #stateful = new Set<string>()
  readonly #groupsOf = new Map<string, readonly string[]>()
  readonly #membersOf = new Map<string, Set<string>>()
  /** The cached results of `of`. */
  readonly #known = new Map<string, readonly string[]>()

  constructor(own: string) {
    this.#own = own
  }

  hostOf(port: string): string | undefined {
    return this.#places.get(port)
  }

  /** Returns the local or remote port that a tunnel key identifies. */
  portOfKey(key: number): string | undefined {
    return readKey(key, (own) => this.#keys.get(own))?.port
  }

  /** Applies a batch. Returns the ports that moved to this host, once for each host to fetch from. */
  apply(
    changes: readonly Change[],
    nowMs: number,
  ): readonly (readonly [port: string, from: string])[] {
    const moved: [string, string][] = []
    for (const change of changes) {
      const { id } = change
      if (change.kind === 'binding' || change.kind === 'vtepPort') {
        this.#keys.delete(change.before?.tunnelKey ?? 0)
        if (change.value?.tunnelKey !== undefined) this.#keys.set(change.value.tunnelKey, id)
        for (const from of this.#place(id, placeOf(change.value)?.host, nowMs))
          moved.push([id, from])
      } else if (change.kind === 'port') this.#join(id, change.value?.portGroups ?? none)
      else if (change.kind === 'portGroup') {
        if (change.value?.stateful === true) this.#stateful.add(id)
        else this.#stateful.delete(id)
      } else continue
      this.#known.clear()
    }
    return moved
  }

  /** Returns the other hosts that need the state of packets with these ingress and egress ports. */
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

  /** Returns whether a port is the other one, or shares a stateful port group with it. */
  canReplace(port: string, other: string): boolean {
    return (
      port === other ||
      (this.#groupsOf.get(port) ?? none).some(
        (group) => this.#stateful.has(group) && this.#membersOf.get(group)?.has(other) === true,
      )
    )
  }

  /** Records the host of a port. Returns the hosts to fetch from if the port has moved here. */
  #place(port: string, host: string | undefined, nowMs: number): readonly string[] {
    const before = this.#places.get(port)
    if (before === host) return none
    if (before !== undefined) this.#leave(port, before, nowMs)
    if (host === undefined) return none
    this.#places.set(port, host)
    const former = this.#former.get(port)
    if (former === undefined) return none
    former.arrivedMs = nowMs
    return host === this.#own ? former.hosts.filter((other) => other !== host) : none
  }

  /** After a brief stay, a host may still lack the connections. After a long one, earlier copies may be outdated. */
  #leave(port: string, host: string, nowMs: number): void {
    const { hosts = none, arrivedMs = Number.NEGATIVE_INFINITY } = this.#former.get(port) ?? {}
    const earlier = nowMs - arrivedMs < briefStayMs ? hosts : none
    this.#places.delete(port)
    this.#former.delete(port)
    this.#former.set(port, { hosts: [...new Set([host, ...earlier])].slice(0, formerHostsMax) })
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
/** The size of the result cache. */
const knownMax = 16_384
/** The number of ports whose earlier hosts are remembered, and of those hosts for each port. */
const formerMax = 16_384
const formerHostsMax = 8
/** A transfer of flow state has ended after this time, even with retransmissions. */
const briefStayMs = 15_000
