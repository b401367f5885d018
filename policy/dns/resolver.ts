/** The decisions about one container's queries, from the received message to the response. */
import { LRUCache } from 'lru-cache'
import { orAfter } from '../../runtime/wait.ts'
import type { PolicyEntry } from '../../topology/policy/entry.ts'
import { dnsGroupId } from '../../topology/policy/ids.ts'
import { entriesOf, type Policy } from '../../topology/policy/list.ts'
import {
  type Locality,
  mayOpen,
  patternsFor,
  patternsIn,
  resolvesAnyName,
} from '../../topology/policy/names.ts'
import type { ResolvedAddresses } from './addresses.ts'
import type { JudgedQuery } from './lookups.ts'
import {
  type Answer,
  buildEmptyResponse,
  buildFormatError,
  buildRelayedResponse,
  buildResponse,
  type DnsQuery,
  isRelayable,
  limits as messageLimits,
  rcodes,
  readQuery,
  responseSize,
  type Transport,
  types,
} from './message.ts'
import type { Server, Upstream } from './upstream.ts'

/** The limits of one container's lookups. */
export const limits = {
  /** Further queries get SERVFAIL. Each needs a socket. */
  inFlight: 256,
  /**
   * The time for which an answer waits for its addresses to be allowed. The C library waits as long, and an earlier
   * SERVFAIL would end a lookup that can still succeed.
   */
  confirmMs: 5_000,
  /** The same in observe mode, which then sends the answer anyway. */
  observedConfirmMs: 1_000,
  /** The CNAME targets that are remembered, and the shortest time for which each is. */
  aliases: 1_024,
  aliasMs: 5_000,
} as const

/**
 * The types that are forwarded under a list of names: A, NS, CNAME, SOA, PTR, MX, TXT, AAAA, SRV, NAPTR, DS, SSHFP,
 * DNSKEY, TLSA and CAA. SVCB and HTTPS are missing, because clients would connect to their address hints, which are
 * not open. Without those records, they ask for A and AAAA.
 */
const listedTypes: ReadonlySet<number> = new Set([
  1, 2, 5, 6, 12, 15, 16, 28, 33, 35, 43, 44, 48, 52, 257,
])

/** What the resolvers of all containers share. */
export interface ResolverDependencies {
  upstreamOf(endpoint: string): Pick<Upstream, 'ask' | 'relay'>
  /** For a member of security groups, returns a function that gives the servers that it may ask. */
  judgeOfMember(
    endpoint: string,
  ): ((transport: Transport) => Promise<readonly Server[]>) | undefined
  readonly addresses: Pick<ResolvedAddresses, 'add'>
  localityOf(address: string): Locality
  report(query: JudgedQuery): void
  /** Called when a lookup fails because its addresses were not allowed in time. */
  onTimeout(endpoint: string): void
}

/** The resolver of one endpoint. */
export class Resolver {
  readonly #dependencies: ResolverDependencies
  readonly #endpoint: string
  readonly #egress: readonly PolicyEntry[]
  /** The verdict for a name that no DNS entry matches. */
  readonly #otherwise: JudgedQuery['verdict']
  /** Whether queries and answers pass unchanged, because no egress list is enforced. */
  readonly #isTransparent: boolean
  readonly #udpSize: number
  /** The targets of allowed names, with the DNS entries that they inherit and the end of each. */
  readonly #aliases = new LRUCache<string, Map<string, number>>({
    // Unlike `max`, this allocates nothing in advance, and each container has a resolver.
    maxSize: limits.aliases,
    sizeCalculation: () => 1,
  })
  #inFlight = 0

  /** `mtu` is that of the endpoint's network. */
  constructor(
    dependencies: ResolverDependencies,
    endpoint: string,
    policy: Policy | undefined,
    mtu: number,
  ) {
    this.#dependencies = dependencies
    this.#endpoint = endpoint
    this.#egress = entriesOf(policy, 'egress')
    const isOpen = policy?.egress === undefined || resolvesAnyName(this.#egress)
    this.#otherwise = isOpen ? 'allowed' : policy.observes === true ? 'observed' : 'denied'
    this.#isTransparent = policy?.egress === undefined || policy.observes === true
    const { udpSize, relayedUdpSize } = messageLimits
    this.#udpSize = Math.min(this.#isTransparent ? relayedUdpSize : udpSize, mtu - headersSize)
  }

  /** Takes over the CNAME targets of the entries that a changed policy has kept. */
  inherit(previous: Resolver): this {
    for (const [name, ends] of [...previous.#aliases.entries()].reverse())
      this.#aliases.set(
        name,
        new Map([...ends].filter(([pattern]) => patternsIn(this.#egress).has(pattern))),
      )
    return this
  }

  /** Whether a further query to the upstream servers fails. */
  get isBusy(): boolean {
    return this.#inFlight >= limits.inFlight
  }

  /** Returns the response to a message, or undefined if it is not a query. */
  async respond(message: Buffer, transport: Transport): Promise<Buffer | undefined> {
    const query = readQuery(message)
    if (query === undefined) return buildFormatError(message)
    const judge = this.#dependencies.judgeOfMember(this.#endpoint)
    if (judge === undefined) return this.#answer(message, query, transport)
    if (this.isBusy) return buildEmptyResponse(query, rcodes.servFail)
    this.#inFlight++
    // The supervisor reports a failed worker. Without a verdict, no query may leave.
    const servers = await judge(transport).catch(() => undefined)
    this.#inFlight--
    if (servers === undefined) return buildEmptyResponse(query, rcodes.servFail)
    return this.#answer(message, query, transport, servers)
  }

  /** `servers` are those that a member may ask. A member has no list. */
  async #answer(
    message: Buffer,
    query: DnsQuery,
    transport: Transport,
    servers?: readonly Server[],
  ): Promise<Buffer> {
    const { name, type } = query
    const patterns = this.#patternsOf(name)
    const otherwise = servers?.length === 0 ? 'denied' : this.#otherwise
    const verdict = patterns.length > 0 ? 'allowed' : otherwise
    const isIncidental =
      patterns.length === 0 && type === types.ptr && /\.(in-addr|ip6)\.arpa$/.test(name)
    this.#dependencies.report({
      endpoint: this.#endpoint,
      name,
      verdict,
      ...(isIncidental && { isIncidental }),
    })
    const rcode = this.#localRcodeOf(query, verdict)
    if (rcode !== undefined) return buildEmptyResponse(query, rcode)
    if (this.isBusy) return buildEmptyResponse(query, rcodes.servFail)
    this.#inFlight++
    try {
      const upstream = this.#dependencies.upstreamOf(this.#endpoint)
      const answer = await (this.#isTransparent
        ? upstream.relay(message, transport, servers)
        : upstream.ask(name, type, query))
      if (answer === undefined || !(await this.#open(name, patterns, answer)))
        return buildEmptyResponse(query, rcodes.servFail)
      const build = this.#isTransparent ? buildRelayedResponse : buildResponse
      return build(query, answer, responseSize(query, transport, this.#udpSize))
    } finally {
      this.#inFlight--
    }
  }

  /** Returns the response code for a query that must not reach the upstream servers. */
  #localRcodeOf(query: DnsQuery, verdict: JudgedQuery['verdict']): number | undefined {
    if (this.#isTransparent && verdict !== 'denied')
      return isRelayable(query) ? undefined : rcodes.notImp
    if (query.ednsVersion > 0) return rcodes.badVers
    // musl stops searching at REFUSED, and Docker's resolver turns it into SERVFAIL.
    if (verdict === 'denied') return rcodes.nxDomain
    if (!query.isStandard || isMetaType(query.type)) return rcodes.notImp
    return this.#otherwise === 'allowed' || listedTypes.has(query.type) ? undefined : rcodes.ok
  }

  /** Returns the names of the DNS entries that allow a name, directly or through a CNAME record. */
  #patternsOf(name: string): readonly string[] {
    const own = patternsFor(this.#egress, name)
    const inherited = [...(this.#aliases.peek(name) ?? [])]
    if (inherited.length === 0) return own
    const nowMs = performance.now()
    const live = inherited.flatMap(([pattern, endMs]) => (endMs > nowMs ? pattern : []))
    return [...new Set([...own, ...live])]
  }

  /** Returns whether the container may receive the answer. */
  #open(name: string, patterns: readonly string[], answer: Answer): boolean | Promise<boolean> {
    const { addresses, localityOf } = this.#dependencies
    if (patterns.length > 0) this.#rememberAliases(patterns, answer)
    if (answer.addresses.length === 0) return true
    const grants = answer.addresses.map(({ text: address, ttlS }) => {
      const opening = patterns.filter((pattern) => mayOpen(pattern, address, localityOf(address)))
      return { address, ttlS, groups: opening.map(dnsGroupId) }
    })
    const opened = addresses.add(this.#endpoint, name, grants)
    if (opened === true) return true
    // Observe mode denies nothing.
    if (this.#isTransparent)
      return orAfter(limits.observedConfirmMs, opened, false).then(() => true)
    return orAfter(limits.confirmMs, opened, undefined).then((isOpen) => {
      if (isOpen === undefined) this.#dependencies.onTimeout(this.#endpoint)
      return isOpen === true
    })
  }

  #rememberAliases(patterns: readonly string[], { aliases }: Answer): void {
    for (const { text, ttlS } of aliases) {
      const ends = this.#aliases.get(text) ?? new Map<string, number>()
      const endMs = performance.now() + Math.max(ttlS * 1000, limits.aliasMs)
      for (const pattern of patterns) ends.set(pattern, Math.max(endMs, ends.get(pattern) ?? 0))
      this.#aliases.set(text, ends)
    }
  }
}

/** The size of an IPv6 header and a UDP header. */
const headersSize = 48

/** Zone transfers, ANY and the like (RFC 6895 section 3.1). */
function isMetaType(type: number): boolean {
  return type === 0 || type === types.opt || (type >= 128 && type <= 255)
}
