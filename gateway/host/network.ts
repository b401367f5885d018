/**
 * The host's own interfaces, addresses and routes, without those of uplinks. They are read again only after an event
 * that concerns them, so a new container or uplink causes no dump.
 */
import type { HostEvent, HostRoute, InterfaceAddress, Link, Links } from '../../datapath/link.ts'
import { isUplinkName } from './interface.ts'
import { dockerBridgePrefix } from './nft-match.ts'

/** A snapshot of the host's own network. */
export interface HostNetwork {
  /** The bridges, the interfaces with a name like Docker's bridges, and those with an address or route. */
  readonly links: readonly Link[]
  /** The IPv4 addresses. */
  readonly addresses: readonly InterfaceAddress[]
  readonly routes: readonly HostRoute[]
  readonly routes6: readonly HostRoute[]
}

/** Keeps a snapshot of the host's own network until it may have changed. */
export class HostNetworkCache {
  readonly #links: Links
  #snapshot: HostNetwork | undefined
  #names: ReadonlySet<string | undefined> = new Set()

  constructor(links: Links) {
    this.#links = links
  }

  /** Returns the same object until the network may have changed. */
  read(): HostNetwork {
    if (this.#snapshot !== undefined) return this.#snapshot
    const isHosts = (route: Pick<HostRoute, 'interface'>) => !isUplinkName(route.interface)
    const addresses = this.#links.addresses().filter(isHosts)
    const routes = this.#links.routes().filter(isHosts)
    const routes6 = this.#links
      .routes6()
      .filter((route) => isHosts(route) && !isLinkLocal(route.dst))
    this.#names = new Set([...addresses, ...routes, ...routes6].map((item) => item.interface))
    const links = this.#links.list().filter((link) => this.#matters(link))
    this.#snapshot = { links, addresses, routes, routes6 }
    return this.#snapshot
  }

  /** Discards the snapshot if an event concerns it. Returns whether the event does. */
  onEvent(event: HostEvent): boolean {
    const isConcerned = this.#isConcerned(event)
    if (isConcerned) this.invalidate()
    return isConcerned
  }

  invalidate(): void {
    this.#snapshot = undefined
  }

  #isConcerned(event: HostEvent): boolean {
    switch (event.kind) {
      case 'link':
        return [event.before, event.link].some((link) => link !== undefined && this.#matters(link))
      case 'address':
        return !isUplinkName(event.interface) && !isLinkLocal(event.cidr)
      case 'route':
        return !isUplinkName(event.route.interface) && !isLinkLocal(event.route.dst)
      case 'other-route':
        return !isUplinkName(event.interface)
      case 'setting':
        return false
      case 'lost':
        return true
    }
  }

  #matters({ name, kind }: Link): boolean {
    return kind === 'bridge' || name.startsWith(dockerBridgePrefix) || this.#names.has(name)
  }
}

/** Each container of Docker's bridge driver brings such an address and route. */
function isLinkLocal(cidr: string): boolean {
  return cidr.startsWith('fe80:')
}
