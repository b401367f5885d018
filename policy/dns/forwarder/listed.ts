/**
 * The addresses that containers with an egress list have on the networks of other drivers. The forwarder refuses
 * them. They are read from the containers' namespaces, because Docker lists a container only after its first packet.
 */
import type { Core } from '../../../agent/core.ts'
import { openLinks } from '../../../datapath/linux/rtnetlink.ts'
import { filtersLookups } from '../../../driver/model/policy/dns.ts'
import { idle, type Loop } from '../../../runtime/loop.ts'
import type { Scope } from '../../../runtime/scope.ts'
import { hasCode } from '../../../text/error.ts'
import { addressOf } from '../../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../../topology/endpoint.ts'
import type { Endpoint } from '../../../topology/model.ts'
import { referrers, siblingsOf } from '../../../topology/referrers.ts'

/** By address, the endpoint that has the list. */
type Listed = ReadonlyMap<string, string>

/** The parts of the core that the search needs. */
export type ListedDependencies = Pick<Core, 'store' | 'hostId' | 'sandboxes' | 'docker'>

/** Searches the namespaces on demand. The loop's cooldown bounds the work that new clients can cause. */
export class ListedAddresses {
  readonly #core: ListedDependencies
  readonly #loop: Loop
  #waiting: ((listed: Listed | undefined) => void)[] = []

  constructor(scope: Scope, core: ListedDependencies) {
    this.#core = core
    this.#loop = scope.loop({
      name: 'dns-forwarder-clients',
      firstMs: idle,
      problem: (reason) => ({ code: 'dns-forwarder-failed', reason }),
      pass: () => this.#search(),
    })
  }

  /** Returns the result of a search that starts after this call, or undefined if it has failed. */
  read(): Promise<Listed | undefined> {
    this.#loop.within(0)
    return new Promise((resolve) => this.#waiting.push(resolve))
  }

  #search(): void {
    const { store, hostId } = this.#core
    const waiting = this.#waiting
    this.#waiting = []
    let listed: Listed | undefined
    try {
      listed = new Map(
        referrers(store, 'endpoint', 'host', hostId)
          .filter(({ policy }) => filtersLookups(policy))
          .flatMap((one) => this.#foreignAddressesOf(one).map((address) => [address, one.id])),
      )
    } finally {
      for (const resolve of waiting) resolve(listed)
    }
  }

  #foreignAddressesOf(endpoint: Endpoint): readonly string[] {
    // A MidoNet network in NAT mode may repeat the addresses of a bridge.
    const own = [endpoint, ...siblingsOf(this.#core.store, endpoint)].flatMap(addressesOfEndpoint)
    return this.#addressesOf(endpoint).filter((address) => !own.includes(address))
  }

  #addressesOf({ id, sandbox }: Endpoint): readonly string[] {
    const { sandboxes, docker } = this.#core
    if (sandbox === undefined) return []
    try {
      const links = sandboxes.enter(sandbox, openLinks)
      try {
        return links.addresses().map(({ cidr }) => addressOf(cidr))
      } finally {
        links.close()
      }
    } catch (error) {
      if (!hasCode(error, 'ENOENT', 'EINVAL')) throw error
      // The container is starting or has stopped, or the agent cannot see its namespace.
      const container = docker.containers?.find((one) => one.endpoints.some((it) => it.id === id))
      return container?.endpoints.flatMap(({ addresses }) => addresses) ?? []
    }
  }
}
