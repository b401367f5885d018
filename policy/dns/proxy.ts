/**
 * The DNS proxy of this host's containers. It follows the store, and has a namespace and a port only while a
 * container needs it.
 *
 *   container ─ simulator/service/dns-proxy.ts ─ listener.ts ─ resolver.ts ─ upstream.ts ─ the host's resolvers
 *                                                           └─ addresses.ts ─ forwarding worker
 */
import type { MonitoredLinks } from '../../datapath/link.ts'
import { innerName, ServiceNamespace } from '../../datapath/linux/service-namespace.ts'
import { reconcileServicePort } from '../../driver/service-port.ts'
import { formatIp, formatMac } from '../../packet/address.ts'
import { formatWords6 } from '../../packet/address6.ts'
import { cachedByIdentity } from '../../text/cache.ts'
import { errorMessage } from '../../text/error.ts'
import type { Problem } from '../../text/problem/index.ts'
import { addressOf, canonicalAddress, hostCidr } from '../../topology/cidr.ts'
import { aliasOf } from '../../topology/metadata.ts'
import {
  alias6Of,
  dnsPort,
  dnsProxyMac,
  dnsProxyPortId,
  isDnsClient,
} from '../../topology/policy/dns-proxy.ts'
import type { Policy } from '../../topology/policy/list.ts'
import { siblingsOf } from '../../topology/referrers.ts'
import type { ChangeBatch, Store } from '../../topology/store/store.ts'
import { type Addresses, limits as addressLimits } from './addresses.ts'
import { Listener } from './listener.ts'
import type { JudgedQuery, Lookups, ResolvedName } from './lookups.ts'
import { Resolver, type ResolverWorld } from './resolver.ts'
import { followResolvConf, Upstream } from './upstream.ts'

const linkName = 'midonet-dns'
/** The namespace's own addresses. Their subnets contain the proxy's addresses, from which it sees all queries. */
const ownCidrs = { ipv4: '169.254.0.54/30', ipv6: 'fd6d:6964:6f::54/64' } as const
const resolvConf = '/etc/resolv.conf'
const retryMs = 1_000
/** How long the namespace outlives its last client. Deleting a link is slow, and Docker must not wait for it. */
export const lingerMs = 500

/** The dependencies of the proxy. */
export interface DnsProxyHost {
  readonly store: Store
  readonly hostId: string
  readonly links: MonitoredLinks
  readonly addresses: Addresses
  /** Makes the forwarding worker look for the proxy's interface. */
  readonly onNewLink: () => void
}

/** What the proxy must know about an endpoint that it serves. */
interface ClientPlan {
  readonly aliases: readonly string[]
  readonly policy: Policy | undefined
  readonly mtu: number
}

/** The proxy. */
export class DnsProxy implements Lookups {
  readonly #host: DnsProxyHost
  readonly #world: ResolverWorld
  readonly #wanted = new Map<string, ClientPlan>()
  readonly #clients = new Map<string, { readonly plan: ClientPlan; readonly listener: Listener }>()
  readonly #watchers = new Set<(query: JudgedQuery) => void>()
  readonly #stops: readonly (() => void)[]
  #namespace: ServiceNamespace | undefined
  #failure: string | undefined
  /** The last reconciliation. They run one after another, and never reject. */
  #reconciled: Promise<void> = Promise.resolve()
  #isQueued = false
  /** The time at which the namespace has lost its last client. */
  #unusedMs: number | undefined
  #retry: NodeJS.Timeout | undefined
  #isClosed = false

  constructor(host: DnsProxyHost) {
    const { store, links, addresses } = host
    this.#host = host
    const setOf = cachedByIdentity(
      (list: ReturnType<typeof links.addresses>) =>
        new Set(list.map(({ cidr }) => canonicalAddress(addressOf(cidr)))),
    )
    this.#world = {
      upstream: new Upstream(followResolvConf(resolvConf)),
      // An answer may arrive after its container has gone.
      addresses: {
        add: (id, ...rest) => !this.#clients.has(id) || addresses.add(id, ...rest),
      },
      isHostAddress: (address) =>
        setOf(address.includes(':') ? links.addresses6() : links.addresses()).has(address),
      report: (query) => {
        for (const watcher of this.#watchers) watcher(query)
      },
    }
    for (const id of addresses.endpoints())
      if (store.get('endpoint', id) === undefined) addresses.forget(id)
    for (const { id, host: at } of store.list('endpoint')) if (at === host.hostId) this.#plan(id)
    const sweeping = setInterval(() => void addresses.sweep(), addresses.sweepMs).unref()
    this.#stops = [
      () => clearInterval(sweeping),
      store.watch((batch) => this.#follow(batch)),
      links.watch(() => {
        if (this.#namespace !== undefined && links.find(linkName)?.up !== true) this.#queue()
      }),
    ]
    this.#queue()
  }

  /** `portNames` are the containers' names by endpoint. */
  problems(portNames: () => ReadonlyMap<string, string> | undefined): readonly Problem[] {
    const { full, failure } = this.#host.addresses
    const problems: Problem[] = [...full].map((id) => ({
      code: 'dns-address-limit',
      container: portNames()?.get(id) ?? id,
      limit: addressLimits.perEndpoint,
    }))
    if (failure !== undefined) problems.push({ code: 'dns-addresses-unsaved', reason: failure })
    if (this.#failure !== undefined)
      problems.push({ code: 'dns-proxy-failed', reason: this.#failure })
    if (this.#wanted.size > 0 && this.#world.upstream.config().servers.length === 0)
      problems.push({ code: 'dns-upstream-missing', file: resolvConf })
    return problems
  }

  /** Resolves when the proxy listens for every endpoint in the store, or has failed to. */
  settled(): Promise<void> {
    return this.#reconciled
  }

  namesOf(endpoint: string, address: string): readonly string[] {
    return this.#host.addresses.namesOf(endpoint, address)
  }

  resolvedBy(endpoint: string): readonly ResolvedName[] {
    return this.#host.addresses.resolvedBy(endpoint)
  }

  watch(listener: (query: JudgedQuery) => void): () => void {
    this.#watchers.add(listener)
    return () => this.#watchers.delete(listener)
  }

  /** Stops the proxy. Its port and the resolved addresses remain for the next agent. */
  close(): void {
    this.#isClosed = true
    clearTimeout(this.#retry)
    for (const stop of this.#stops) stop()
    this.#closeNamespace()
    this.#host.addresses.close()
  }

  #follow({ changes }: ChangeBatch): void {
    const { store, hostId, addresses } = this.#host
    const touched = new Set<string>()
    for (const { kind, id, value, before } of changes) {
      if (kind !== 'endpoint' && kind !== 'binding') continue
      if (value?.host !== hostId && before?.host !== hostId) continue
      if (id === dnsProxyPortId(hostId) && value === undefined && this.#wanted.size > 0)
        this.#queue()
      touched.add(id)
      if (kind !== 'endpoint') continue
      if (value === undefined) addresses.forget(id)
      else if (JSON.stringify(value.policy) !== JSON.stringify(before?.policy))
        addresses.distrust(id)
      for (const one of [before, value])
        for (const sibling of one === undefined ? [] : siblingsOf(store, one))
          touched.add(sibling.id)
    }
    for (const id of touched) if (this.#plan(id)) this.#queue()
  }

  /** Updates the plan of an endpoint, and returns whether it has changed. */
  #plan(id: string): boolean {
    const { store, hostId } = this.#host
    const endpoint = store.get('endpoint', id)
    const binding = store.get('binding', id)
    const network = endpoint && store.get('network', endpoint.network)
    const key = binding?.host === hostId ? binding.tunnelKey : undefined
    if (endpoint === undefined || network === undefined || key === undefined)
      return this.#wanted.delete(id)
    if (!isDnsClient(endpoint, siblingsOf(store, endpoint), network)) return this.#wanted.delete(id)
    const aliases = [
      ...(endpoint.address === undefined ? [] : [formatIp(aliasOf(key, 0))]),
      ...(endpoint.address6 === undefined ? [] : [formatWords6(alias6Of(key))]),
    ]
    const plan = { aliases, policy: endpoint.policy, mtu: network.mtu }
    if (JSON.stringify(plan) === JSON.stringify(this.#wanted.get(id))) return false
    this.#wanted.set(id, plan)
    return true
  }

  #queue(): void {
    if (this.#isQueued) return
    this.#isQueued = true
    this.#reconciled = this.#reconciled.then(async () => {
      this.#isQueued = false
      clearTimeout(this.#retry)
      try {
        if (!this.#isClosed) await this.#reconcile()
        this.#failure = undefined
      } catch (error) {
        this.#fail(error)
      }
    })
  }

  #fail(error: unknown): void {
    this.#failure = errorMessage(error)
    clearTimeout(this.#retry)
    this.#retry = setTimeout(() => this.#queue(), retryMs).unref()
  }

  async #reconcile(): Promise<void> {
    const { store, hostId, links } = this.#host
    const isWanted = this.#wanted.size > 0
    this.#unusedMs = isWanted ? undefined : (this.#unusedMs ?? performance.now())
    const leftMs = (this.#unusedMs ?? -lingerMs) + lingerMs - performance.now()
    if (this.#namespace !== undefined && leftMs > 0) {
      this.#serve(this.#namespace)
      this.#retry = setTimeout(() => this.#queue(), leftMs).unref()
      return
    }
    const link = this.#namespace && links.find(linkName)
    if (!isWanted || link === undefined) this.#closeNamespace()
    else if (!link.up) links.setUp(linkName)
    const errors = isWanted ? this.#serve(this.#namespace ?? this.#openNamespace()) : []
    const binding = { id: dnsProxyPortId(hostId), host: hostId, interface: linkName }
    await reconcileServicePort(store, binding, isWanted)
    if (errors.length > 0) throw errors[0]
  }

  #openNamespace(): ServiceNamespace {
    const link = { name: linkName, mac: formatMac(dnsProxyMac), cidr: ownCidrs.ipv4 }
    const namespace = new ServiceNamespace(this.#host.links, link)
    this.#namespace = namespace
    this.#host.onNewLink()
    return namespace
  }

  #closeNamespace(): void {
    const namespace = this.#namespace
    for (const { listener } of this.#clients.values()) listener.close()
    this.#clients.clear()
    this.#namespace = undefined
    namespace?.close()
  }

  /** Opens and closes the sockets of endpoints. Returns the errors, so that one endpoint does not stop the others. */
  #serve(namespace: ServiceNamespace): readonly unknown[] {
    for (const [id, { plan, listener }] of this.#clients) {
      if (this.#wanted.get(id) === plan) continue
      this.#clients.delete(id)
      listener.close()
      for (const alias of plan.aliases) namespace.links.removeAddress(innerName, hostCidr(alias))
    }
    const errors: unknown[] = []
    for (const [id, plan] of this.#wanted)
      try {
        if (!this.#clients.has(id))
          this.#clients.set(id, { plan, listener: this.#listen(namespace, id, plan) })
      } catch (error) {
        errors.push(error)
      }
    return errors
  }

  #listen(namespace: ServiceNamespace, id: string, { aliases, policy, mtu }: ClientPlan): Listener {
    for (const alias of aliases) {
      if (alias.includes(':')) namespace.links.addAddress(innerName, ownCidrs.ipv6)
      namespace.links.addAddress(innerName, hostCidr(alias))
    }
    const resolver = new Resolver(this.#world, id, policy, mtu)
    return new Listener({
      addresses: aliases,
      bind: (protocol, address) => namespace.bind(protocol, address, dnsPort),
      respond: (message, transport) => resolver.respond(message, transport),
      failed: (error) => {
        this.#clients.delete(id)
        this.#fail(error)
      },
    })
  }
}
