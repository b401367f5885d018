/**
 * The clients and pools of a shared load balancer that are on this host. Requests and replies between them
 * all enter here, so the datapath can track them. The addresses alone identify such a connection in either
 * direction, so no packet needs a lookup in both the datapath and flow state.
 */

/** The local clients and services of one router. Addresses are signed numbers, and a link is a router port id. */
export class LocalEndpoints {
  /** The link of each client. */
  readonly clients: ReadonlyMap<number, string>
  /** The links of the members, keyed by VIP and member address. */
  readonly services: ReadonlyMap<number, ReadonlySet<string>>

  /** A fingerprint of the services and the router's subnets. */
  readonly shape: string

  constructor(
    clients: LocalEndpoints['clients'],
    services: LocalEndpoints['services'],
    networks: string,
  ) {
    this.shape = JSON.stringify([networks, [...services].map(([one, links]) => [one, ...links])])
    this.clients = clients
    this.services = services
  }

  /**
   * Returns whether the datapath tracks a client's connections to a VIP or member. A client on a member's
   * link is excluded, because hairpin SNAT uses the router's address, whose ports all hosts share.
   */
  has(client: number, service: number): boolean {
    const link = this.clients.get(client | 0)
    return link !== undefined && this.services.get(service | 0)?.has(link) === false
  }
}
