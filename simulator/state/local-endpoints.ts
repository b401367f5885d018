/**
 * Of a balancer that several hosts share: the clients and pools that are on this host, so that question and
 * answer both enter here. The addresses alone say whether a connection is between them, in either
 * direction; so no packet needs to be looked for in the datapath and in flow state, too.
 */

/** Addresses are signed numbers; a link is the id of the router's port. */
export class NearEnds {
  /** The link of each client. */
  readonly clients: ReadonlyMap<number, string>
  /** Of VIPs and their members: the links that the members are on. */
  readonly services: ReadonlyMap<number, ReadonlySet<string>>

  /** Differs where the services do, or the router's networks. */
  readonly shape: string

  constructor(clients: NearEnds['clients'], services: NearEnds['services'], networks: string) {
    this.shape = JSON.stringify([networks, [...services].map(([one, links]) => [one, ...links])])
    this.clients = clients
    this.services = services
  }

  /**
   * Whether the datapath keeps a client's connections to a VIP or member. Not on a member's own link:
   * there they get the router's address, whose ports all hosts share.
   */
  has(client: number, service: number): boolean {
    const link = this.clients.get(client | 0)
    return link !== undefined && this.services.get(service | 0)?.has(link) === false
  }
}
