/**
 * The addresses that containers with an egress list have on the networks of other drivers. The forwarder refuses
 * them. They are read from the containers' namespaces, because Docker lists a container only after its first packet.
 */
import type { Core } from '../../../core/core.ts'
import { openLinks } from '../../../datapath/linux/rtnetlink.ts'
import type { DockerContainer } from '../../../driver/engine/docker.ts'
import { filtersLookups } from '../../../driver/model/policy/dns.ts'
import { displayName } from '../../../names/names.ts'
import type { Problem } from '../../../problems/index.ts'
import { idle, type Loop } from '../../../runtime/loop.ts'
import type { Scope } from '../../../runtime/scope.ts'
import { until } from '../../../runtime/wait.ts'
import { addressOf } from '../../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../../topology/endpoint.ts'
import type { Endpoint } from '../../../topology/model.ts'
import { referrers, siblingsOf } from '../../../topology/referrers.ts'
import { indexed } from '../../../values/cache.ts'
import { hasCode } from '../../../values/error.ts'

/** How long a client waits for Docker to list a container whose namespace is hidden. */
const limits = { listingMs: 2_000 } as const

const withEndpoint = indexed<DockerContainer>(({ endpoints }) => endpoints.map(({ id }) => id))
const withAddress = indexed<DockerContainer>(({ endpoints }) =>
  endpoints.flatMap(({ addresses }) => addresses),
)

/** `unknown` means that the address may belong to a container with a list. */
export type Owner = { readonly endpoint: string } | 'other' | 'unknown'

/** An endpoint with a list, and the addresses in its container's namespace. */
interface Searched {
  readonly endpoint: Endpoint
  readonly inside: readonly string[] | 'absent' | 'hidden'
}

/** The parts of the core that the search needs. */
export type ListedDependencies = Pick<Core, 'store' | 'hostId' | 'sandboxes' | 'docker' | 'names'>

/** Searches the namespaces on demand. The loop's cooldown bounds the work that new clients can cause. */
export class ListedAddresses {
  readonly #core: ListedDependencies
  readonly #scope: Scope
  readonly #loop: Loop
  #waiting: ((found: readonly Searched[] | undefined) => void)[] = []
  #hidden: readonly Endpoint[] = []
  #hiddenAddresses = ''
  /** The endpoints for which the last client that got no answer has waited. */
  #awaited: readonly Endpoint[] = []

  /** `onChange` is called when Docker lists other addresses for a hidden namespace, so that answers are out of date. */
  constructor(scope: Scope, core: ListedDependencies, onChange: () => void) {
    this.#core = core
    this.#scope = scope
    this.#loop = scope.loop({
      name: 'dns-forwarder-clients',
      firstMs: idle,
      problem: (reason) => ({ code: 'dns-forwarder-failed', reason }),
      pass: () => this.#search(),
    })
    scope.watch({
      name: 'dns-forwarder-listings',
      source: core.docker.updates,
      handle: (updated) => {
        if (updated !== 'containers') return
        // A container that stops leaves the listing before its endpoint is deleted.
        this.#awaited = this.#unlisted(this.#awaited)
        if (this.#noteHidden(this.#hidden)) onChange()
      },
      resync: onChange,
    })
    scope.addProblems('the DNS forwarder', () => this.#problems())
  }

  /** Returns the endpoint that has the list of the container with an address. */
  async ownerOf(address: string): Promise<Owner> {
    const found = await this.#read()
    if (found === undefined) return 'unknown'
    const { clock, signal } = this.#scope
    const owner = () => this.#ownerAmong(found, address)
    const bounds = { withinMs: limits.listingMs, clock, signal }
    await until(this.#core.docker.updates, () => owner() !== 'unknown', bounds)
    if (owner() === 'unknown') this.#awaited = this.#unlisted(hiddenAmong(found))
    return owner()
  }

  #problems(): readonly Problem[] {
    return this.#unlisted(this.#awaited).map(({ id }) => ({
      code: 'dns-forwarder-waiting',
      container: displayName(id, this.#core.names),
    }))
  }

  /** Returns the endpoints that Docker does not list. A container may also end before Docker lists it. */
  #unlisted(endpoints: readonly Endpoint[]): readonly Endpoint[] {
    const exists = ({ id }: Endpoint) => this.#core.store.get('endpoint', id) !== undefined
    return endpoints.filter(
      (endpoint) => this.#askDocker(endpoint) === undefined && exists(endpoint),
    )
  }

  /** Returns the result of a search that starts after this call, or undefined if it has failed. */
  #read(): Promise<readonly Searched[] | undefined> {
    this.#loop.within(0)
    return new Promise((resolve) => this.#waiting.push(resolve))
  }

  async #search(): Promise<void> {
    const waiting = this.#waiting
    this.#waiting = []
    let found: readonly Searched[] | undefined
    try {
      found = await this.#find()
    } finally {
      for (const resolve of waiting) resolve(found)
    }
  }

  async #find(): Promise<readonly Searched[]> {
    const { store, hostId, docker } = this.#core
    const found = referrers(store, 'endpoint', 'host', hostId)
      .filter((endpoint) => filtersLookups(store, endpoint))
      .map((endpoint) => ({ endpoint, inside: this.#readNamespace(endpoint) }))
    const hidden = hiddenAmong(found)
    // The last listing may lack a network that has just been connected.
    if (hidden.length > 0) await docker.listContainers()
    this.#noteHidden(hidden)
    return found
  }

  /** Returns whether the listed addresses of the hidden namespaces differ from those of the previous call. */
  #noteHidden(hidden: readonly Endpoint[]): boolean {
    const before = this.#hiddenAddresses
    this.#hidden = hidden
    this.#hiddenAddresses = hidden.flatMap((container) => this.#askDocker(container) ?? []).join()
    return this.#hiddenAddresses !== before
  }

  #ownerAmong(found: readonly Searched[], address: string): Owner {
    const { store, docker } = this.#core
    for (const { endpoint, inside } of found) {
      const addresses = typeof inside === 'string' ? this.#askDocker(endpoint) : inside
      if (!addresses?.includes(address)) continue
      // A MidoNet network in NAT mode may repeat the addresses of a bridge.
      const own = [endpoint, ...siblingsOf(store, endpoint)].flatMap(addressesOfEndpoint)
      if (!own.includes(address)) return { endpoint: endpoint.id }
    }
    if (withAddress(docker.containers ?? [], address).length > 0) return 'other'
    return this.#unlisted(hiddenAmong(found)).length > 0 ? 'unknown' : 'other'
  }

  /** Returns the addresses of an endpoint's container in Docker's last listing, if that has the container. */
  #askDocker({ id }: Endpoint): readonly string[] | undefined {
    const [container] = withEndpoint(this.#core.docker.containers ?? [], id)
    return container?.endpoints.flatMap(({ addresses }) => addresses)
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

function hiddenAmong(found: readonly Searched[]): readonly Endpoint[] {
  return found.filter(({ inside }) => inside === 'hidden').map(({ endpoint }) => endpoint)
}
