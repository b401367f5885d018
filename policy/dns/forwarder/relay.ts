/** The clients of the forwarder, and the path of their queries to the upstream servers. */
import { LRUCache } from 'lru-cache'
import { Quota } from '../listener.ts'
import {
  buildEmptyResponse,
  buildFormatError,
  buildRelayedResponse,
  isRelayable,
  limits as messageLimits,
  rcodes,
  readQuery,
  responseSize,
  type Transport,
} from '../message.ts'
import { limits as resolverLimits } from '../resolver.ts'
import type { Upstream } from '../upstream.ts'

/** The limits of all clients together. Each also has those of a client of the proxy. */
export const limits = {
  /** The least recently seen client is forgotten, and starts with a new quota. */
  clients: 4_096,
  inFlight: 2_048,
} as const

/** The decision about a client. `unknown` lasts for one query. */
export type Verdict = 'allowed' | 'refused' | 'unknown'

/** The dependencies of the relay. */
export interface RelayDependencies {
  readonly upstream: Pick<Upstream, 'relay'>
  /** Returns a client's address from before NAT. A source that is no client gets no response. */
  identify(source: string): string | undefined
  judge(address: string): Promise<Verdict>
  /** `address` is absent if the cause is the sum of all clients. */
  warn(reason: string, address?: string): void
}

interface Client {
  readonly address: string
  readonly quota: Quota
  inFlight: number
  verdict: Promise<Verdict> | undefined
}

/** Passes queries and answers unchanged, so that all record types, EDNS options and DNSSEC work. */
export class Relay {
  readonly #dependencies: RelayDependencies
  readonly #clients = new LRUCache<string, Client>({
    maxSize: limits.clients,
    sizeCalculation: () => 1,
  })
  #inFlight = 0

  constructor(dependencies: RelayDependencies) {
    this.#dependencies = dependencies
  }

  /** Returns the quota of a source, or undefined if it is not a client. */
  quotaOf(source: string): Quota | undefined {
    return this.#clientOf(source)?.quota
  }

  /** Judges each client again at its next query, because its address may have a new owner or list. */
  distrust(): void {
    for (const client of this.#clients.values()) client.verdict = undefined
  }

  /** Returns the response to a message, or undefined if it is not a query. */
  async respond(
    message: Buffer,
    transport: Transport,
    source: string,
  ): Promise<Buffer | undefined> {
    const client = this.#clientOf(source)
    if (client === undefined) return undefined
    const query = readQuery(message)
    if (query === undefined) return buildFormatError(message)
    if (!isRelayable(query)) return buildEmptyResponse(query, rcodes.notImp)
    if (this.#isFull(client)) return buildEmptyResponse(query, rcodes.servFail)
    client.inFlight++
    this.#inFlight++
    try {
      client.verdict ??= this.#dependencies.judge(client.address)
      const verdict = await client.verdict
      if (verdict === 'refused') return buildEmptyResponse(query, rcodes.refused)
      if (verdict === 'unknown') client.verdict = undefined
      const answer =
        verdict === 'allowed' && (await this.#dependencies.upstream.relay(message, transport))
      if (!answer) return buildEmptyResponse(query, rcodes.servFail)
      const size = responseSize(query, transport, messageLimits.udpSize)
      return buildRelayedResponse(query, answer, size)
    } finally {
      client.inFlight--
      this.#inFlight--
    }
  }

  #isFull({ address, inFlight }: Client): boolean {
    const { warn } = this.#dependencies
    if (inFlight >= resolverLimits.inFlight)
      warn(`its queries beyond ${resolverLimits.inFlight} at a time fail`, address)
    else if (this.#inFlight >= limits.inFlight)
      warn(`queries beyond ${limits.inFlight} at a time fail`)
    else return false
    return true
  }

  #clientOf(source: string): Client | undefined {
    const address = this.#dependencies.identify(source)
    if (address === undefined) return undefined
    const known = this.#clients.get(address)
    if (known !== undefined) return known
    const quota = new Quota((reason) => this.#dependencies.warn(reason, address))
    const client = { address, quota, inFlight: 0, verdict: undefined }
    this.#clients.set(address, client)
    return client
  }
}
