/**
 * The upstream servers of the members of security groups. The proxy sends its queries from the host, so it asks only
 * the servers to which the member's own rules would pass the same query.
 */
import { LRUCache } from 'lru-cache'
import type { UpstreamQuery } from '../../forwarder/observe/dns-query.ts'
import { addressOf, isIpv6 } from '../../topology/cidr.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Revision, Store } from '../../topology/store/store.ts'
import type { Transport } from './message.ts'
import type { Server, Upstream } from './upstream.ts'

/** The number of verdicts that are kept. Each lasts until the next commit, so that a query rarely needs the worker. */
const limits = { verdicts: 4_096 } as const

/** Returns which queries the rules of a port accept at a revision. */
export type JudgeQueries = (
  revision: Revision,
  port: string,
  queries: readonly UpstreamQuery[],
) => Promise<readonly boolean[]>

/** Judges servers by the rules of members. */
export class MemberServers {
  readonly #store: Store
  readonly #judge: JudgeQueries
  readonly #verdicts = new LRUCache<string, readonly boolean[]>({
    maxSize: limits.verdicts,
    sizeCalculation: () => 1,
  })

  constructor(store: Store, judge: JudgeQueries) {
    this.#store = store
    this.#judge = judge
  }

  /** Implements `judgeOfMember` of the resolvers. The result rejects if the worker fails. */
  judgeOf(id: string, upstream: Pick<Upstream, 'servers'>) {
    const endpoint = this.#store.get('endpoint', id)
    // A label whose groups are missing allows nothing.
    if (endpoint === undefined || (endpoint.securityGroups ?? endpoint.groupsLabel) === undefined)
      return undefined
    const servers = upstream.servers()
    // The lack of servers is a failure, and not a denial.
    if (servers.length === 0) return undefined
    return (transport: Transport) => this.#filter(endpoint, servers, transport)
  }

  async #filter(endpoint: Endpoint, servers: readonly Server[], transport: Transport) {
    const { revision } = this.#store
    const key = `${revision} ${endpoint.id} ${transport} ${servers.map(({ address }) => address)}`
    let verdicts = this.#verdicts.get(key)
    if (verdicts === undefined) {
      const queries = servers.map((server) => queryOf(endpoint, server, transport))
      verdicts = await this.#judge(revision, endpoint.id, queries)
      this.#verdicts.set(key, verdicts)
    }
    return servers.filter((_, at) => verdicts[at])
  }
}

/** The host may have a server of an IP version that the member lacks. Only rules for any source then match. */
function queryOf(endpoint: Endpoint, server: Server, transport: Transport): UpstreamQuery {
  const dst = server.address.replace(/%.*/, '')
  const own = isIpv6(dst) ? (endpoint.address6 ?? '::') : (endpoint.address ?? '0.0.0.0')
  return { mac: endpoint.mac, src: addressOf(own), dst, transport }
}
