/**
 * The choice of each container's upstream servers. The first of these that names any applies: the container's DNS
 * servers after the proxy, the agent's setting, the settings of dockerd, and the host's resolv.conf.
 */
import type { EngineDns, GivenServers } from '../../driver/dns/engine-dns.ts'
import type { DaemonDns } from '../../driver/engine/daemon-dns.ts'
import { fromJsonLines, toJsonLines } from '../../files/file.ts'
import { displayName, type Names } from '../../names/names.ts'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import type { OwnServers } from '../../simulator/compile/dns-client.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import { resolvConf } from '../../topology/policy/dns-proxy.ts'
import { dnsProxyAddress6 } from '../../topology/policy/list.ts'
import { referrers, siblingsOf } from '../../topology/referrers.ts'
import type { Store } from '../../topology/store/store.ts'
import {
  domainsOf,
  type OpenSocket,
  type ResolverSettings,
  type Server,
  serversAt,
  Upstream,
  limits as upstreamLimits,
} from './upstream.ts'

const limits = {
  /** The pause between the probes of silent servers. */
  probeMs: 2_000,
  /** The time for which a lack of resources is reported. */
  shortageMs: 60_000,
} as const

/** The dependencies of the choice. */
export interface ServersDependencies {
  readonly store: Store
  readonly hostId: string
  readonly names: Names
  readonly engineDns: Pick<EngineDns, 'given' | 'daemon'>
  /** The value of the setting `dnsServers`. */
  readonly setting: readonly string[]
  readonly hostSettings: () => ResolverSettings
  /** The file that passes the containers' own servers to the next agent, because Docker names them only once. */
  readonly file: string
  /** Returns the sockets for the own servers of an endpoint's container. */
  readonly socketsOf: (endpoint: string) => OpenSocket
  /** Called after a change of the containers' own servers. */
  readonly onChange: (own: OwnServers) => void
}

/** The DNS servers of one container, as Docker has passed them. */
interface Own {
  readonly given: readonly string[]
  /** Undefined if the container has no usable server besides the proxy. */
  readonly upstream: Upstream | undefined
}

/** The upstream servers of all containers. */
export class UpstreamServers {
  readonly #scope: Scope
  readonly #dependencies: ServersDependencies
  /** The servers of the containers without their own, and of the forwarder. */
  readonly shared: Upstream
  /** Set while the forwarder runs. The shared servers then matter even if the proxy has no client. */
  hasForwarder = false
  readonly #own = new Map<string, Own>()
  readonly #file: StateFile
  readonly #probes: Loop
  readonly #silent: Findings
  #shortage: { readonly reason: string; readonly endMs: number } | undefined
  #daemon: { readonly value: DaemonDns; readonly endMs: number } | undefined

  constructor(scope: Scope, dependencies: ServersDependencies) {
    const { store, engineDns, file } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#silent = scope.findings()
    this.#probes = scope.loop({
      name: 'dns-upstream-probe',
      firstMs: idle,
      pass: () => this.#probe(),
    })
    this.shared = this.#upstreamOf(() => this.#choose().servers)
    this.#file = StateFile.ofText(scope, {
      name: 'dns-server-file',
      what: "the containers' DNS servers",
      file,
      load: (text = '') => {
        for (const [endpoint, ...servers] of fromJsonLines(text, isLine).values)
          this.#add({ endpoint, servers })
        dependencies.onChange(this.own())
      },
      content: () =>
        toJsonLines([...this.#own].map(([endpoint, { given }]) => [endpoint, ...given])),
    })
    const resync = () => this.#follow([...this.#own.keys()])
    scope.watch({
      name: 'dns-given-servers',
      source: engineDns.given,
      handle: (given) => {
        if (this.#add(given)) this.#publish()
      },
      resync,
    })
    scope.watch({
      name: 'dns-server-owners',
      source: store,
      handle: ({ changes }) =>
        this.#follow(changes.flatMap(({ kind, id }) => (kind === 'endpoint' ? id : []))),
      resync,
    })
  }

  /** Returns the servers of an endpoint. */
  of(endpoint: string): Upstream {
    return this.#own.get(endpoint)?.upstream ?? this.shared
  }

  /** Returns the own servers of all containers that have any. */
  own(): OwnServers {
    return new Map(
      [...this.#own].flatMap(([id, { upstream }]) =>
        upstream ? [[id, upstream.servers().map(({ address }) => address)]] : [],
      ),
    )
  }

  /** Returns the search domains that a container may have without its own. */
  search(): readonly string[] {
    return [...domainsOf(this.#readDaemon().search), ...this.#dependencies.hostSettings().search]
  }

  /** Returns the problems of the settings that concern the proxy's clients. */
  problems(clients: readonly string[]): readonly Problem[] {
    const { store, names, setting, hostSettings } = this.#dependencies
    const problems = clients.flatMap((id): Problem[] => {
      const endpoint = store.get('endpoint', id)
      if (!endpoint || this.#own.get(id)?.given.includes(dnsProxyAddress6) !== false) return []
      if ([endpoint, ...siblingsOf(store, endpoint)].some(({ address }) => address)) return []
      const container = displayName(id, names)
      return [{ code: 'dns-proxy-unreachable', container, server: dnsProxyAddress6 }]
    })
    if (this.#shortage !== undefined && this.#scope.clock.now() < this.#shortage.endMs)
      problems.push({ code: 'dns-query-unsent', reason: this.#shortage.reason })
    const isUsed = this.hasForwarder || clients.some((id) => this.of(id) === this.shared)
    if (setting.length > 0 || !isUsed) return problems
    const { failure, isGuessed, servers: guessed } = this.#readDaemon()
    if (isGuessed && guessed.length === 0)
      problems.push({ code: 'dns-upstream-unknown', file: resolvConf })
    if (failure)
      problems.push({ code: 'file-read-failed', what: "Docker's DNS servers", ...failure })
    const { origin, servers } = this.#choose()
    const { failure: reason } = origin === resolvConf ? hostSettings() : { failure: undefined }
    const what = "the host's DNS servers"
    if (reason !== undefined)
      problems.push({ code: 'file-read-failed', what, file: resolvConf, reason })
    else if (servers.length === 0) problems.push({ code: 'dns-upstream-missing', file: resolvConf })
    return problems
  }

  #choose(): { readonly origin: string; readonly servers: readonly Server[] } {
    const { setting, hostSettings } = this.#dependencies
    if (setting.length > 0) return { origin: 'MIDONET_DNS_SERVERS', servers: serversAt(setting) }
    const servers = serversAt(this.#readDaemon().servers.filter(isOutsideContainer))
    if (servers.length > 0) return { origin: 'dockerd', servers }
    return { origin: resolvConf, servers: hostSettings().servers }
  }

  /** Returns the settings of dockerd. While they cannot be read, the last ones stay in use. */
  #readDaemon(): DaemonDns {
    const nowMs = this.#scope.clock.now()
    if (this.#daemon !== undefined && nowMs < this.#daemon.endMs) return this.#daemon.value
    const read = this.#dependencies.engineDns.daemon()
    const value = read.failure ? { ...read, ...this.#daemon?.value, failure: read.failure } : read
    this.#daemon = { value, endMs: nowMs + upstreamLimits.configMs }
    return value
  }

  #upstreamOf(servers: () => readonly Server[], endpoint?: string): Upstream {
    return new Upstream(servers, {
      ...(endpoint !== undefined && { open: this.#dependencies.socketsOf(endpoint) }),
      onSilence: () => this.#probes.within(limits.probeMs),
      onShortage: ({ message }) => {
        this.#shortage = { reason: message, endMs: this.#scope.clock.now() + limits.shortageMs }
      },
    })
  }

  /** Returns whether the servers need a record. Most containers have only the proxy's IPv4 address. */
  #add({ endpoint: id, servers: given }: GivenServers): boolean {
    const endpoint = this.#dependencies.store.get('endpoint', id)
    if (endpoint === undefined || (given.length <= 1 && endpoint.address !== undefined))
      return false
    if (serversAt(given.slice(0, 1)).length > 0 || given.length === 0) return false
    // A DNS server in the container would pass the proxy's queries back to the proxy.
    const self = addressesOfEndpoint(endpoint)
    const servers = serversAt(
      given.filter((server) => isOutsideContainer(server) && !self.includes(server)),
    )
    const upstream = servers.length > 0 ? this.#upstreamOf(() => servers, id) : undefined
    this.#own.set(id, { given, upstream })
    return true
  }

  /** Forgets deleted endpoints, and shares a record within its container, since Docker may omit the servers. */
  #follow(ids: readonly string[]): void {
    const { store } = this.#dependencies
    let isChanged = false
    for (const id of this.#own.size > 0 ? ids : []) {
      const endpoint = store.get('endpoint', id)
      if (endpoint === undefined) isChanged = this.#own.delete(id) || isChanged
      const all = endpoint ? [id, ...siblingsOf(store, endpoint).map((sibling) => sibling.id)] : []
      const own = all
        .map((member) => this.#own.get(member))
        .find((servers) => servers !== undefined)
      if (own === undefined) continue
      for (const member of all.filter((other) => !this.#own.has(other))) {
        const upstream = own.upstream && this.#upstreamOf(own.upstream.servers, member)
        this.#own.set(member, { ...own, upstream })
        isChanged = true
      }
    }
    if (isChanged) this.#publish()
  }

  #publish(): void {
    this.#dependencies.onChange(this.own())
    this.#file.saveNow()
  }

  /** Reports the lists of servers that do not even answer a probe, which a container's slow names cannot cause. */
  async #probe(): Promise<number> {
    const { store, hostId, names } = this.#dependencies
    const origins = new Map<Upstream, string>()
    if (this.hasForwarder) origins.set(this.shared, this.#choose().origin)
    for (const { id, usesDnsProxy, policy } of referrers(store, 'endpoint', 'host', hostId)) {
      if (usesDnsProxy !== true && policy?.egress === undefined) continue
      const upstream = this.of(id)
      const isShared = upstream === this.shared
      origins.set(
        upstream,
        isShared ? this.#choose().origin : `container ${displayName(id, names)}`,
      )
    }
    const suspects = [...origins].filter(([upstream]) => upstream.isSilent)
    await Promise.all(suspects.map(([upstream]) => upstream.probe()))
    const silent = suspects.filter(([upstream]) => upstream.isSilent)
    this.#silent.set(
      silent.map(([upstream, origin]) => {
        const addresses = upstream.servers().map(({ address }) => address)
        return { code: 'dns-upstream-silent', servers: addresses.join(', '), origin }
      }),
    )
    return silent.length > 0 ? limits.probeMs : idle
  }
}

/** In Docker's settings, a loopback address means the container. The proxy would reach the host's server instead. */
function isOutsideContainer(address: string): boolean {
  return !/^(127\.|0\.|::)/.test(address)
}

function isLine(line: unknown): line is readonly [endpoint: string, ...servers: string[]] {
  return Array.isArray(line) && line.length > 1 && line.every((field) => typeof field === 'string')
}
