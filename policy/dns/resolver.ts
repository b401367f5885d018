/** The decisions about one container's queries, from the received message to the response. */
import { randomBytes } from 'node:crypto'
import { LRUCache } from 'lru-cache'
import { orAfter } from '../../runtime/wait.ts'
import type { PolicyEntry } from '../../topology/policy/entry.ts'
import { dnsGroupId } from '../../topology/policy/ids.ts'
import { entriesOf, type Policy } from '../../topology/policy/list.ts'
import {
  type Locality,
  mayOpen,
  patternsFor,
  resolvesAnyName,
} from '../../topology/policy/names.ts'
import type { ResolvedAddresses } from './addresses.ts'
import type { Aliases } from './aliases.ts'
import { AnswerCache } from './cache.ts'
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
  pointersOf,
  questionOf,
  rcodes,
  readQuery,
  responseSize,
  type Transport,
  types,
} from './message.ts'
import { listsAddress, reversedAddress } from './reverse.ts'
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
  /** The denied names that are remembered, and the time within which a client appends its search domains to one. */
  denied: 256,
  searchMs: 30_000,
  /** The time for which the reverse name of a peer, and the name that it points to, resolve after its lookup. */
  peerS: 60,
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
  upstreamOf(endpoint: string): Pick<Upstream, 'ask' | 'relay' | 'servers'>
  /** For a member of security groups, returns a function that gives the servers that it may ask. */
  judgeOfMember(
    endpoint: string,
  ): ((transport: Transport) => Promise<readonly Server[]>) | undefined
  readonly addresses: Pick<ResolvedAddresses, 'add' | 'isAllowed'>
  readonly aliases: Pick<Aliases, 'originsOf'> & {
    add(...answer: Parameters<Aliases['add']>): void
  }
  /** Returns whether an address has an open connection with an endpoint, or undefined if that is unknown. */
  isConnected(endpoint: string, address: string): Promise<boolean | undefined>
  /** A monotonic clock in milliseconds. */
  now(): number
  localityOf(address: string): Locality
  report(query: JudgedQuery): void
  /** Called when a lookup fails because its addresses were not allowed in time. */
  onTimeout(endpoint: string): void
  /** Called when a lookup fails because too many are in progress. */
  onBusy(endpoint: string): void
}

/** A received query. */
interface Request {
  readonly message: Buffer
  readonly query: DnsQuery
  readonly transport: Transport
  readonly onCached: () => void
  /** The servers that a member may ask. A member has no list. */
  readonly servers?: readonly Server[]
}

/** A label that no zone has, so that only a wildcard record answers for it. */
const unknownLabel = randomBytes(10).toString('hex')

/** The origin of the names of peers. No entry matches it, so their names resolve but open nothing. */
const ofPeer = '.'

/** The resolver of one endpoint. */
export class Resolver {
  readonly #dependencies: ResolverDependencies
  readonly #endpoint: string
  readonly #policy: Policy | undefined
  readonly #egress: readonly PolicyEntry[]
  /** The verdict for a name that no DNS entry matches. */
  readonly #otherwise: JudgedQuery['verdict']
  /** Whether queries and answers pass unchanged, because no egress list is enforced. */
  readonly #isTransparent: boolean
  readonly #udpSize: number
  readonly #cache: AnswerCache
  /** The time of each name's last denial. Unlike `max`, `maxSize` allocates nothing in advance. */
  readonly #deniedMs = new LRUCache<string, number>({
    maxSize: limits.denied,
    sizeCalculation: () => 1,
  })
  /** The ids of the entries' groups, which are hashes. */
  readonly #groups = new Map<string, string>()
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
    this.#cache = new AnswerCache(dependencies.now)
    this.#policy = policy
    this.#egress = entriesOf(policy, 'egress')
    const isOpen = policy?.egress === undefined || resolvesAnyName(this.#egress)
    this.#otherwise = isOpen ? 'allowed' : policy.observes === true ? 'observed' : 'denied'
    this.#isTransparent = policy?.egress === undefined || policy.observes === true
    const { udpSize, relayedUdpSize } = messageLimits
    this.#udpSize = Math.min(this.#isTransparent ? relayedUdpSize : udpSize, mtu - headersSize)
  }

  /** Returns the response to a message, or undefined if it is not a query. */
  async respond(
    message: Buffer,
    transport: Transport,
    onCached = () => {},
  ): Promise<Buffer | undefined> {
    const query = readQuery(message)
    if (query === undefined) return buildFormatError(message)
    const request = { message, query, transport, onCached }
    const judge = this.#dependencies.judgeOfMember(this.#endpoint)
    if (judge === undefined) return this.#answer(request)
    // The supervisor reports a failed worker. Without a verdict, no query may leave.
    const servers = await this.#counted(() => judge(transport).catch(() => undefined))
    if (servers === undefined) return buildEmptyResponse(query, rcodes.servFail)
    return this.#answer({ ...request, servers })
  }

  /** Allows the addresses of a listed name that the container has not asked for. */
  prefetch(name: string, answer: Answer): boolean | Promise<boolean> {
    return this.#open(name, patternsFor(this.#egress, name), answer, true)
  }

  async #answer(request: Request): Promise<Buffer> {
    const { query, transport, servers } = request
    const { name, type } = query
    const patterns = this.#patternsOf(name)
    const searched = this.#searchDomainOf(name, patterns)
    const searchRcode = searched && (await this.#judgeSearch(searched, request))
    // The name without the search domain has been reported.
    if (typeof searchRcode === 'number') return buildEmptyResponse(query, searchRcode)
    const otherwise = servers?.length === 0 ? 'denied' : this.#otherwise
    const isUnlisted = patterns.length === 0
    const isEnforced = this.#otherwise === 'denied'
    const isOfPeer = isUnlisted && (isEnforced ? await this.#isOfPeer(query) : this.#confirms(name))
    if (isOfPeer === undefined) return buildEmptyResponse(query, rcodes.servFail)
    const verdict = !isUnlisted || isOfPeer ? 'allowed' : otherwise
    if (verdict === 'denied') this.#deniedMs.set(name, this.#dependencies.now())
    const isIncidental =
      isOfPeer || (isUnlisted && type === types.ptr && /\.(in-addr|ip6)\.arpa$/.test(name))
    this.#dependencies.report({
      endpoint: this.#endpoint,
      name,
      verdict,
      ...(isIncidental && { isIncidental }),
    })
    const rcode = this.#localRcodeOf(query, verdict)
    if (rcode !== undefined) return buildEmptyResponse(query, rcode)
    const answer = await this.#resolve(request, patterns)
    if (answer === undefined) return buildEmptyResponse(query, rcodes.servFail)
    const isRecorded = isEnforced || this.#policy?.observes === true
    if (type === types.ptr && isRecorded && reversedAddress(name) !== undefined)
      this.#notePeer(pointersOf(answer).map(({ text }) => text))
    const build = this.#isTransparent ? buildRelayedResponse : buildResponse
    return build(query, answer, responseSize(query, transport, this.#udpSize))
  }

  /** Returns whether a query is the reverse lookup of an allowed peer or confirms one, if that is known. */
  async #isOfPeer({ name, type }: DnsQuery): Promise<boolean | undefined> {
    const { addresses, isConnected } = this.#dependencies
    if (this.#confirms(name)) return true
    const address = type === types.ptr ? reversedAddress(name) : undefined
    if (address === undefined) return false
    if (addresses.isAllowed(this.#endpoint, address) || listsAddress(this.#policy, address))
      return true
    // Only the connection shows which address a keyword, or a missing ingress list, has admitted.
    const isPeer = await this.#counted(() => isConnected(this.#endpoint, address))
    if (isPeer === undefined) this.#dependencies.onTimeout(this.#endpoint)
    if (isPeer) this.#notePeer([name])
    return isPeer
  }

  /** Returns whether a name is that of a recent reverse lookup, or of its answer. */
  #confirms(name: string): boolean {
    return this.#dependencies.aliases.originsOf(this.#endpoint, name).includes(ofPeer)
  }

  #notePeer(names: readonly string[]): void {
    const targets = names.map((text) => ({ text, ttlS: limits.peerS }))
    this.#dependencies.aliases.add(this.#endpoint, [ofPeer], targets)
  }

  /** Returns the answer once its addresses are open. */
  async #resolve(request: Request, patterns: readonly string[]): Promise<Answer | undefined> {
    const { message, query, transport, servers } = request
    const cached = this.#isTransparent ? undefined : this.#cache.find(this.#keyOf(query))
    const opening = cached && this.#open(query.name, patterns, cached)
    if (opening === true) {
      request.onCached()
      return cached
    }
    return this.#counted(async () => {
      const answer = this.#isTransparent
        ? await this.#dependencies.upstreamOf(this.#endpoint).relay(message, transport, servers)
        : (cached ?? (await this.#ask(query, transport)))
      const isOpen = answer && (await (opening ?? this.#open(query.name, patterns, answer)))
      return isOpen ? answer : undefined
    })
  }

  #ask(query: DnsQuery, transport: Transport): Promise<Answer | undefined> {
    const upstream = this.#dependencies.upstreamOf(this.#endpoint)
    return this.#cache.fetch(this.#keyOf(query), transport, () =>
      upstream.ask(query.name, query.type, transport, query),
    )
  }

  /** Other servers, such as those of a VPN, may have other answers. */
  #keyOf(query: DnsQuery): string {
    const servers = this.#dependencies.upstreamOf(this.#endpoint).servers()
    return `${questionOf(query)} ${servers.map(({ address }) => address)}`
  }

  /** Runs a step that waits, unless too many do. */
  async #counted<Result>(work: () => Promise<Result>): Promise<Result | undefined> {
    if (this.#inFlight >= limits.inFlight) {
      this.#dependencies.onBusy(this.#endpoint)
      return undefined
    }
    this.#inFlight++
    try {
      return await work()
    } finally {
      this.#inFlight--
    }
  }

  /** Returns the domain that a client has appended to a denied name with dots, if only a wildcard allows the result. */
  #searchDomainOf(name: string, patterns: readonly string[]): string | undefined {
    if (patterns.length === 0 || this.#deniedMs.size === 0) return undefined
    if (!patterns.every((pattern) => pattern.startsWith('*.'))) return undefined
    const sinceMs = this.#dependencies.now() - limits.searchMs
    const isDenied = (at: number) => (this.#deniedMs.peek(name.slice(0, at)) ?? sinceMs) > sinceMs
    const ends = [...name.matchAll(/\./g)].slice(1).map(({ index }) => index)
    const end = ends.findLast(isDenied)
    return end === undefined ? undefined : name.slice(end + 1)
  }

  /**
   * Returns the response code if a search domain has a wildcard record, whose server would get the requests for all
   * denied names. In any other domain, the result is a name of its own, such as db.prod.corp.example for db.prod.
   */
  async #judgeSearch(domain: string, { query, transport }: Request): Promise<number | undefined> {
    const type = query.type === types.aaaa ? types.aaaa : types.a
    const probe = { ...query, name: `${unknownLabel}.${domain}`, type, isDnssecOk: false }
    const answer =
      this.#cache.find(this.#keyOf(probe)) ??
      (await this.#counted(() => this.#ask(probe, transport)))
    if (answer === undefined) return rcodes.servFail
    return answer.answerCount > 0 ? rcodes.nxDomain : undefined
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
    const inherited = this.#dependencies.aliases
      .originsOf(this.#endpoint, name)
      .flatMap((origin) => patternsFor(this.#egress, origin))
    return inherited.length === 0 ? own : [...new Set([...own, ...inherited])]
  }

  #groupOf(pattern: string): string {
    const group = this.#groups.get(pattern) ?? dnsGroupId(pattern)
    this.#groups.set(pattern, group)
    return group
  }

  /** Returns whether the container may receive the answer. */
  #open(
    name: string,
    patterns: readonly string[],
    answer: Answer,
    isPrefetched = false,
  ): boolean | Promise<boolean> {
    const { addresses, aliases, localityOf } = this.#dependencies
    if (!isPrefetched && patterns.length > 0 && answer.aliases.length > 0) {
      const asked = [name, ...aliases.originsOf(this.#endpoint, name)]
      aliases.add(this.#endpoint, patterns, answer.aliases, asked)
    }
    if (answer.addresses.length === 0) return true
    const grants = answer.addresses.map(({ text: address, ttlS }) => {
      const locality = localityOf(address)
      const opening = patterns.filter((pattern) => mayOpen(pattern, address, locality))
      return {
        address,
        ttlS,
        groups: opening.map((pattern) => this.#groupOf(pattern)),
        isPrefetched,
      }
    })
    const opened = addresses.add(this.#endpoint, name, grants)
    if (opened === true || isPrefetched) return opened
    // Observe mode denies nothing.
    if (this.#isTransparent)
      return orAfter(limits.observedConfirmMs, opened, false).then(() => true)
    return orAfter(limits.confirmMs, opened, undefined).then((isOpen) => {
      if (isOpen === undefined) this.#dependencies.onTimeout(this.#endpoint)
      return isOpen === true
    })
  }
}

/** The size of an IPv6 header and a UDP header. */
const headersSize = 48

/** Zone transfers, ANY and the like (RFC 6895 section 3.1). */
function isMetaType(type: number): boolean {
  return type === 0 || type === types.opt || (type >= 128 && type <= 255)
}
