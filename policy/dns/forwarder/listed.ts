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

/** The limits of the wait for Docker to list a container whose namespace is hidden. */
const limits = { listingMs: 2_000, pollMs: 100 } as const

/** `unknown` means that the address may belong to a container with a list. */
export type Owner = { readonly endpoint: string } | 'other' | 'unknown'

type Listed = (address: string) => Owner

/** The parts of the core that the search needs. */
export type ListedDependencies = Pick<Core, 'store' | 'hostId' | 'sandboxes' | 'docker'>

/** Searches the namespaces on demand. The loop's cooldown bounds the work that new clients can cause. */
export class ListedAddresses {
  readonly #core: ListedDependencies
  readonly #scope: Scope
  readonly #loop: Loop
  #waiting: ((listed: Listed | undefined) => void)[] = []

  constructor(scope: Scope, core: ListedDependencies) {
    this.#core = core
    this.#scope = scope
    this.#loop = scope.loop({
      name: 'dns-forwarder-clients',
      firstMs: idle,
      problem: (reason) => ({ code: 'dns-forwarder-failed', reason }),
      pass: () => this.#search(),
    })
  }

  /** Returns the endpoint that has the list of the container with an address. */
  async ownerOf(address: string): Promise<Owner> {
    const { clock, signal } = this.#scope
    const endMs = clock.now() + limits.listingMs
    for (;;) {
      const owner = (await this.#read())?.(address)
      if (owner !== 'unknown' || clock.now() >= endMs) return owner ?? 'unknown'
      await clock.sleep(limits.pollMs, signal)
      if (signal.aborted) return 'unknown'
    }
  }

  /** Returns the result of a search that starts after this call, or undefined if it has failed. */
  #read(): Promise<Listed | undefined> {
    this.#loop.within(0)
    return new Promise((resolve) => this.#waiting.push(resolve))
  }

  async #search(): Promise<void> {
    const waiting = this.#waiting
    this.#waiting = []
    let listed: Listed | undefined
    try {
      listed = await this.#find()
    } finally {
      for (const resolve of waiting) resolve(listed)
    }
  }

  async #find(): Promise<Listed> {
    const { store, hostId, docker } = this.#core
    const found = referrers(store, 'endpoint', 'host', hostId)
      .filter(({ policy }) => filtersLookups(policy))
      .map((endpoint) => ({ endpoint, inside: this.#readNamespace(endpoint) }))
    // The last listing may lack a network that has just been connected, and the verdict on its address is kept.
    const isHidden = found.some(({ inside }) => inside === 'hidden')
    const containers = isHidden ? await docker.listContainers() : docker.containers
    const containerOf = ({ id }: Endpoint) =>
      containers?.find(({ endpoints }) => endpoints.some((one) => one.id === id))
    const askDocker = (endpoint: Endpoint) =>
      containerOf(endpoint)?.endpoints.flatMap(({ addresses }) => addresses) ?? []
    const owners = new Map(
      found.flatMap(({ endpoint, inside }) => {
        // A MidoNet network in NAT mode may repeat the addresses of a bridge.
        const own = [endpoint, ...siblingsOf(store, endpoint)].flatMap(addressesOfEndpoint)
        return (typeof inside === 'string' ? askDocker(endpoint) : inside)
          .filter((address) => !own.includes(address))
          .map((address) => [address, { endpoint: endpoint.id }])
      }),
    )
    const isIncomplete = found.some(
      ({ endpoint, inside }) => inside === 'hidden' && containerOf(endpoint) === undefined,
    )
    const isOfContainer = (address: string) =>
      containers?.some(({ endpoints }) => endpoints.some((one) => one.addresses.includes(address)))
    return (address) =>
      owners.get(address) ?? (isIncomplete && !isOfContainer(address) ? 'unknown' : 'other')
  }

  /** A namespace is `hidden` from a managed plugin if the host's /run is not a shared mount. */
  #readNamespace({ sandbox }: Endpoint): readonly string[] | 'absent' | 'hidden' {
    if (sandbox === undefined) return []
    try {
      const links = this.#core.sandboxes.enter(sandbox, openLinks)
      try {
        return links.addresses().map(({ cidr }) => addressOf(cidr))
      } finally {
        links.close()
      }
    } catch (error) {
      // The container is starting or has stopped.
      if (hasCode(error, 'ENOENT')) return 'absent'
      if (hasCode(error, 'EINVAL')) return 'hidden'
      throw error
    }
  }
}
