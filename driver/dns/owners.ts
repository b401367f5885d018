/**
 * The choice among the containers of several hosts that have one name on a bridge. It affects only DNS answers: lists
 * still match all of them, and their addresses stay reserved.
 */
import type { DeadHosts } from '../../topology/liveness.ts'
import type { DockerName, Endpoint } from '../../topology/model.ts'
import { deviceMark } from '../../topology/references.ts'
import { marked, referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'

/** The record of a host that has gained a name while another host with that name was dead. */
export type Takeover = NonNullable<DockerName['takeovers']>[number]

/** The names on one bridge at one time. */
export class NameOwners {
  readonly #isDead: DeadHosts['isDead']
  /** The endpoints by lower-case name. */
  readonly #named = new Map<string, Endpoint[]>()
  /** The takeovers of all hosts. `by` is the host of the replacement. */
  readonly takeovers: readonly (Takeover & { readonly by: string })[]

  constructor(reader: Reader, bridge: string, isDead: DeadHosts['isDead']) {
    this.#isDead = isDead
    const networks = marked(reader, 'network', deviceMark('bridge', bridge))
    for (const endpoint of networks.flatMap(({ id }) =>
      referrers(reader, 'endpoint', 'network', id),
    ))
      for (const name of reader.get('dockerName', endpoint.id)?.names ?? []) {
        const endpoints = this.#named.get(name.toLowerCase()) ?? []
        endpoints.push(endpoint)
        this.#named.set(name.toLowerCase(), endpoints)
      }
    this.takeovers = networks
      .flatMap(({ id }) => reader.get('dockerName', id) ?? [])
      .flatMap(({ host, takeovers = [] }) => takeovers.map((taken) => ({ ...taken, by: host })))
  }

  endpointsOf(name: string): readonly Endpoint[] {
    return this.#named.get(name.toLowerCase()) ?? []
  }

  /** Returns the first endpoint of a host that has a name. */
  find(name: string, host: string): Endpoint | undefined {
    return this.endpointsOf(name).find((endpoint) => endpoint.host === host)
  }

  /** Returns whether a name must not lead to a host, because that is dead and a live one has the name too. */
  isWithdrawn(name: string, host: string): boolean {
    return this.#isDead(host) && this.endpointsOf(name).some((other) => !this.#isDead(other.host))
  }

  /** Returns the running container that has taken a name over from a host. */
  replacementOf(name: string, host: string): Endpoint | undefined {
    const ofName = this.takeovers.filter((taken) => taken.name === name.toLowerCase())
    // The host may have taken the name back since.
    const own = Math.max(0, ...ofName.flatMap(({ by, round }) => (by === host ? round : [])))
    return ofName
      .filter(({ from, by, round }) => from === host && round > own && !this.#isDead(by))
      .flatMap(({ by }) => this.find(name, by) ?? [])[0]
  }
}
