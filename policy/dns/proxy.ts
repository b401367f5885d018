/**
 * The DNS proxy of this host's containers. It follows the store, and has a namespace and a port only while a
 * container needs it.
 *
 *   container ─ simulator/service/dns-proxy.ts ─ listener.ts ─ resolver.ts ─ upstream.ts ─ the upstream servers
 *                                                           └─ addresses.ts ─ forwarding worker
 */

import type { MonitoredLinks } from '../../datapath/link.ts'
import {
  discardResumedLink,
  innerName,
  ServiceNamespace,
} from '../../datapath/linux/service-namespace.ts'
import { isHeld } from '../../driver/model/policy/hold.ts'
import { reconcileServicePort } from '../../driver/service-port.ts'
import { dnsProxyLink as linkName } from '../../names/interface-name.ts'
import { displayName, type Names } from '../../names/names.ts'
import { formatIp, formatMac } from '../../packet/address.ts'
import { formatWords6 } from '../../packet/address6.ts'
import type { Problem } from '../../problems/index.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import { Offenders } from '../../runtime/offenders.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { hostCidr } from '../../topology/cidr.ts'
import { isHoldChain, ownerIdOf } from '../../topology/generated.ts'
import { aliasOf } from '../../topology/metadata.ts'
import type { Endpoint } from '../../topology/model.ts'
import {
  alias6Of,
  dnsPort,
  dnsProxyMac,
  dnsProxyPortId,
  isDnsClient,
} from '../../topology/policy/dns-proxy.ts'
import { otherEndpointsOf, policyInForce } from '../../topology/policy/in-force.ts'
import { dnsProxyAddress, dnsProxyAddress6, type Policy } from '../../topology/policy/list.ts'
import { referrers, siblingsOf } from '../../topology/referrers.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { limits as addressLimits, type Grant, type ResolvedAddresses } from './addresses.ts'
import { limits as aliasLimits } from './aliases.ts'
import { Listener } from './listener.ts'
import type { JudgedQuery, Lookups, ResolvedName } from './lookups.ts'
import { type JudgeQueries, MemberServers } from './member-servers.ts'
import { buildFailure } from './message.ts'
import { Prefetcher, prefetchedNames } from './prefetch.ts'
import type { Served } from './relay-sockets.ts'
import { Resolver, type ResolverDependencies } from './resolver.ts'
import type { UpstreamServers } from './servers.ts'
import type { SiblingLookups } from './siblings.ts'
import { AddressUpkeep } from './upkeep.ts'

/** The namespace's own addresses. Their subnets contain the proxy's addresses, from which it sees all queries. */
const ownCidrs = { ipv4: '169.254.0.54/30', ipv6: 'fd6d:6964:6f::54/64' } as const
const retryMs = 1_000
/** How long the namespace outlives its last client. Deleting a link is slow, and Docker must not wait for it. */
export const lingerMs = 500

/** The dependencies of the proxy. */
export interface DnsProxyDependencies {
  readonly store: Store
  readonly hostId: string
  readonly links: MonitoredLinks
  readonly names: Names
  readonly addresses: ResolvedAddresses
  readonly servers: UpstreamServers
  readonly judgeQueries: JudgeQueries
  readonly isConnected: ResolverDependencies['isConnected']
  readonly siblings?: Pick<SiblingLookups, 'mark'>
  /** Makes the forwarding worker look for the proxy's interface. */
  readonly onNewLink: () => void
}

/** What the proxy must know about an endpoint that it serves. */
interface ClientPlan {
  readonly aliases: readonly string[]
  readonly policy: Policy | undefined
  readonly mtu: number
  /** The container's other endpoints that have an egress list. */
  readonly others: readonly string[]
  /** Whether the endpoint is closed until its filters are known. */
  readonly isHeld: boolean
}

/** An endpoint that the proxy serves. Its resolver is replaced when its policy changes. */
interface Client {
  plan: ClientPlan
  resolver: Resolver
  /** The time of its last query, or 0. */
  askedMs: number
  readonly listener: Listener
}

/** The proxy. When it stops, its port, its link and the resolved addresses remain for the next agent. */
export class DnsProxy implements Lookups {
  readonly queries = new Emitter<JudgedQuery>()
  readonly #scope: Scope
  readonly #dependencies: DnsProxyDependencies
  readonly #shared: ResolverDependencies
  readonly #wanted = new Map<string, ClientPlan>()
  readonly #limited = new Offenders<string>()
  readonly #timedOut = new Offenders<string>()
  readonly #crowded = new Offenders<string>()
  readonly #clients = new Map<string, Client>()
  readonly #loop: Loop
  readonly #upkeep: AddressUpkeep
  readonly #prefetcher: Prefetcher
  #namespace: ServiceNamespace | undefined
  /** The pass that applies the last change of a plan. It never rejects. */
  #reconciled: Promise<void> = Promise.resolve()
  /** The time at which the namespace has lost its last client. */
  #unusedMs: number | undefined

  /** The caller passes each commit of the store to `follow`. */
  constructor(scope: Scope, dependencies: DnsProxyDependencies) {
    const { links, addresses, servers } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#upkeep = new AddressUpkeep(scope, dependencies)
    this.#prefetcher = new Prefetcher(scope, {
      ask: (id, ...question) => servers.of(id).ask(...question),
      open: (id, name, answer) => this.#clients.get(id)?.resolver.prefetch(name, answer) ?? false,
      knownNames: (id) => new Set(addresses.resolvedBy(id).map(({ name }) => name)),
    })
    const members = new MemberServers(dependencies.store, dependencies.judgeQueries)
    this.#shared = {
      judgeOfMember: (id) => members.judgeOf(id, servers.of(id)),
      upstreamOf: (id) => servers.of(id),
      addresses: {
        add: (id, name, grants) => this.#add(id, name, grants),
        isAllowed: (id, address) => addresses.isAllowed(id, address),
      },
      isConnected: dependencies.isConnected,
      aliases: {
        add: (id, ...answer) => {
          // An answer may arrive after its container has gone.
          if (this.#clients.has(id) && !addresses.aliases.add(id, ...answer))
            this.#crowded.note(id, scope.clock.now())
        },
        originsOf: (id, name) => addresses.aliases.originsOf(id, name),
      },
      now: () => scope.clock.now(),
      localityOf: (address) => this.#upkeep.localityOf(address),
      report: (query) => this.#report(query),
      onTimeout: (id) => this.#timedOut.note(id, scope.clock.now()),
      onBusy: (id) => this.#noteLimit(id, 'it has too many unanswered queries'),
    }
    const isLinkLost = () => this.#namespace !== undefined && links.find(linkName)?.up !== true
    this.#loop = scope.loop({
      name: 'dns-proxy',
      firstMs: idle,
      hasCooldown: false,
      triggers: [onEvent(links, isLinkLost)],
      retry: { firstMs: retryMs, mostMs: retryMs },
      problem: (reason) => ({ code: 'dns-proxy-failed', reason }),
      pass: () => this.#reconcile(),
    })
    scope.onClose(() => this.#closeNamespace())
    scope.onClose(async () => {
      await Promise.all([...this.#clients.values()].map(({ listener }) => listener.finish()))
      if (this.#wanted.size > 0) this.#namespace?.park()
    })
    scope.addProblems('the DNS proxy', () => this.#problems())
    this.resync()
  }

  /** Resolves when the proxy listens for every endpoint in the store, or has failed to. */
  settled(): Promise<void> {
    return this.#reconciled
  }

  /** Returns what the queries to the own servers of an endpoint need, while the proxy serves it. */
  served(endpoint: string): Served | undefined {
    const client = this.#clients.get(endpoint)
    const namespace = this.#namespace
    return (
      client && namespace && { namespace, aliases: client.plan.aliases, askedMs: client.askedMs }
    )
  }

  /** Reports that an egress list has denied an address without a name. */
  noteDenied(endpoint: string): void {
    this.#prefetcher.noteDenied(endpoint)
  }

  namesOf(endpoint: string, address: string): readonly string[] {
    return this.#dependencies.addresses.namesOf(endpoint, address)
  }

  expiredNamesOf(endpoint: string, address: string): readonly string[] {
    return this.#dependencies.addresses.expiredNamesOf(endpoint, address)
  }

  resolvedBy(endpoint: string): readonly ResolvedName[] {
    return this.#dependencies.addresses.resolvedBy(endpoint)
  }

  /** Plans all endpoints again, as after a missed commit. */
  resync(): void {
    const { store, hostId, addresses } = this.#dependencies
    for (const id of addresses.endpoints())
      if (store.get('endpoint', id) === undefined) addresses.forget(id)
      else addresses.distrust(id)
    const local = referrers(store, 'endpoint', 'host', hostId).map(({ id }) => id)
    for (const id of new Set([...this.#wanted.keys(), ...local])) this.#plan(id)
    this.#upkeep.regroup(addresses.endpoints().flatMap((id) => store.get('endpoint', id) ?? []))
    this.#reconciled = this.#loop.run()
  }

  /** Applies a commit. The lookups of a deleted endpoint are forgotten. */
  follow(changes: readonly Change[]): void {
    const { store, hostId, addresses } = this.#dependencies
    const touched = new Set<string>()
    const relisted: Endpoint[] = []
    let isChanged = false
    for (const { kind, id, value, before } of changes) {
      // A list is committed before its endpoints, so the groups of its new names are filled before a rule needs them.
      if (kind === 'policyList') relisted.push(...referrers(store, 'endpoint', kind, id))
      if (kind === 'chain' && isHoldChain(id)) touched.add(ownerIdOf(id) ?? id)
      if (kind !== 'endpoint' && kind !== 'binding') continue
      if (value?.host !== hostId && before?.host !== hostId) continue
      if (id === dnsProxyPortId(hostId) && value === undefined && this.#wanted.size > 0)
        isChanged = true
      touched.add(id)
      if (kind !== 'endpoint') continue
      if (before?.sandbox !== undefined && value?.sandbox === undefined && before.cni === undefined)
        this.#upkeep.keepForReturn(before.sandbox, addresses.allowedFor(id))
      if (value === undefined) addresses.forget(id)
      else if (JSON.stringify(value.policy) !== JSON.stringify(before?.policy)) {
        addresses.distrust(id)
        if (before !== undefined) relisted.push(value)
      }
      for (const version of [before, value])
        for (const sibling of version === undefined ? [] : siblingsOf(store, version))
          touched.add(sibling.id)
    }
    for (const id of touched) if (this.#plan(id)) isChanged = true
    if (isChanged) this.#reconciled = this.#loop.run()
    this.#upkeep.regroup(relisted.filter(({ host }) => host === hostId))
  }

  #report(query: JudgedQuery): void {
    const isUnlisted =
      query.verdict !== 'allowed' || this.#wanted.get(query.endpoint)?.policy?.observes === true
    this.queries.emit((isUnlisted && this.#dependencies.siblings?.mark(query)) || query)
  }

  /** Each network of a container gets the addresses, because IPv4 and IPv6 may leave through different ones. */
  #add(id: string, name: string, grants: readonly Grant[]): true | Promise<boolean> {
    // An answer may arrive after its container has gone.
    const { others } = this.#clients.get(id)?.plan ?? {}
    if (others === undefined) return true
    const { addresses } = this.#dependencies
    const results = [id, ...others.filter((sibling) => this.#wanted.has(sibling))].map((sibling) =>
      addresses.add(sibling, name, grants),
    )
    if (results.every((result) => result === true)) return true
    return Promise.all(results).then((all) => !all.includes(false))
  }

  #problems(): readonly Problem[] {
    const { addresses, names, servers } = this.#dependencies
    const problems: Problem[] = [...addresses.full].map((id) => ({
      code: 'dns-address-limit',
      container: names.get(id) ?? id,
      limit: addressLimits.perEndpoint,
    }))
    const ports = this.#limited.list(this.#scope.clock.now()).map((id) => displayName(id, names))
    if (ports.length > 0) problems.push({ code: 'dns-limit', ports })
    for (const id of this.#timedOut.list(this.#scope.clock.now()))
      problems.push({ code: 'dns-lookup-timeout', container: displayName(id, names) })
    for (const id of this.#crowded.list(this.#scope.clock.now())) {
      const container = displayName(id, names)
      problems.push({ code: 'dns-target-limit', container, limit: aliasLimits.targets })
    }
    return [...problems, ...servers.problems([...this.#wanted.keys()])]
  }

  /** Updates the plan of an endpoint, and returns whether it has changed. */
  #plan(id: string): boolean {
    const { store, hostId } = this.#dependencies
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
    const others = otherEndpointsOf(store, endpoint).flatMap((endpoint) =>
      endpoint.policy?.egress === undefined ? [] : endpoint.id,
    )
    const policy = policyInForce(store, endpoint)
    const plan = { aliases, policy, mtu: network.mtu, others, isHeld: isHeld(store, id) }
    if (endpoint.policy?.egress !== undefined) this.#upkeep.inherit(endpoint, others)
    if (JSON.stringify(plan) === JSON.stringify(this.#wanted.get(id))) return false
    this.#wanted.set(id, plan)
    const client = this.#clients.get(id)
    // The sockets stay open, so that a changed list loses no query.
    if (client !== undefined && `${client.plan.aliases}` === `${aliases}`) {
      client.resolver = new Resolver(this.#shared, id, plan.policy, plan.mtu)
      client.plan = plan
      this.#prefetch(id, plan)
    }
    return true
  }

  #prefetch(id: string, { policy, aliases, isHeld }: ClientPlan): void {
    this.#prefetcher.follow(id, isHeld ? [] : prefetchedNames(policy), aliases)
  }

  #drop(id: string): void {
    this.#clients.delete(id)
    this.#prefetcher.forget(id)
  }

  async #reconcile(): Promise<number> {
    const { store, hostId, links } = this.#dependencies
    const nowMs = this.#scope.clock.now()
    const isWanted = this.#wanted.size > 0
    this.#unusedMs = isWanted ? undefined : (this.#unusedMs ?? nowMs)
    const leftMs = (this.#unusedMs ?? -lingerMs) + lingerMs - nowMs
    if (this.#namespace !== undefined && leftMs > 0) {
      const errors = this.#serve(this.#namespace)
      if (errors.length > 0) throw errors[0]
      return leftMs
    }
    const link = this.#namespace && links.find(linkName)
    if (!isWanted || link === undefined) this.#closeNamespace()
    else if (!link.up) links.setUp(linkName)
    if (!isWanted) discardResumedLink(links, linkName)
    const errors = isWanted ? this.#serve(this.#namespace ?? this.#openNamespace()) : []
    this.#namespace?.deliverQueued()
    const binding = { id: dnsProxyPortId(hostId), host: hostId, interface: linkName }
    await reconcileServicePort(store, binding, isWanted)
    if (errors.length > 0) throw errors[0]
    return idle
  }

  #openNamespace(): ServiceNamespace {
    const link = { name: linkName, mac: formatMac(dnsProxyMac), cidr: ownCidrs.ipv4 }
    const namespace = new ServiceNamespace(this.#dependencies.links, link)
    this.#namespace = namespace
    namespace.links.setRoute({ dst: '0.0.0.0/0', gateway: dnsProxyAddress, interface: innerName })
    this.#dependencies.onNewLink()
    return namespace
  }

  #closeNamespace(): void {
    const namespace = this.#namespace
    for (const [id, { listener }] of this.#clients) {
      listener.close()
      this.#drop(id)
    }
    this.#namespace = undefined
    namespace?.close()
  }

  /** Opens and closes the sockets of endpoints. Returns the errors, so that one endpoint does not stop the others. */
  #serve(namespace: ServiceNamespace): readonly unknown[] {
    const errors: unknown[] = []
    for (const [id, { plan, listener }] of this.#clients) {
      if (this.#wanted.get(id) === plan) continue
      this.#drop(id)
      try {
        listener.close()
        for (const alias of plan.aliases) namespace.links.removeAddress(innerName, hostCidr(alias))
      } catch (error) {
        errors.push(error)
      }
    }
    for (const [id, plan] of this.#wanted)
      try {
        if (!this.#clients.has(id)) this.#clients.set(id, this.#listen(namespace, id, plan))
      } catch (error) {
        errors.push(error)
      }
    return errors
  }

  #warn(id: string, reason: string): void {
    const container = displayName(id, this.#dependencies.names)
    this.#scope.warn(`the DNS proxy cannot serve container ${container}: ${reason}`)
  }

  #noteLimit(id: string, reason: string): void {
    this.#limited.note(id, this.#scope.clock.now())
    this.#warn(id, reason)
  }

  #listen(namespace: ServiceNamespace, id: string, plan: ClientPlan): Client {
    const { aliases, policy, mtu } = plan
    for (const alias of aliases) {
      if (alias.includes(':')) {
        namespace.links.addAddress(innerName, ownCidrs.ipv6)
        namespace.links.setRoute({ dst: '::/0', gateway: dnsProxyAddress6, interface: innerName })
      }
      namespace.links.addAddress(innerName, hostCidr(alias))
    }
    const resolver = new Resolver(this.#shared, id, policy, mtu)
    const warn = (reason: string) => this.#warn(id, reason)
    const { clock } = this.#scope
    const listener = new Listener({
      warn,
      limited: (reason) => this.#noteLimit(id, reason),
      addresses: aliases,
      bind: (protocol, address) => namespace.bind(protocol, address, dnsPort),
      async respond(message, transport, _, onCached) {
        client.askedMs = clock.now()
        // A client would cache the denial of a name that its list may yet allow.
        if (client.plan.isHeld) return buildFailure(message)
        return client.resolver.respond(message, transport, onCached)
      },
      failed: (error) => {
        this.#drop(id)
        warn(errorMessage(error))
        this.#loop.within(0)
      },
    })
    const client: Client = { plan, resolver, listener, askedMs: 0 }
    this.#prefetch(id, plan)
    return client
  }
}
