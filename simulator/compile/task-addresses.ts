/**
 * The addresses of the containers on Swarm networks. A task accepts connections before a manager has stored its pool
 * member. Those must be tracked from their SYN, or a later one to the VIP could take their source port (direct.ts).
 */
import { parseIp } from '../../packet/address.ts'
import { addressOf } from '../../topology/cidr.ts'
import type { Change } from '../../topology/store/store.ts'

/** The IPv4 addresses by router. Swarm's VIPs have no IPv6. */
export class TaskAddresses {
  /** The routers of the Swarm networks. */
  readonly #routers = new Map<string, string>()
  /** The addresses by network and endpoint. An endpoint can precede its network in a batch. */
  readonly #addresses = new Map<string, Map<string, number>>()

  /** Stores a changed object, and collects the routers that it affects. */
  note({ kind, id, before, value }: Change, touched: Set<string>): void {
    if (kind === 'network') {
      const was = this.#routers.get(id)
      const now = value?.swarm === true ? value.router : undefined
      if (now === undefined) this.#routers.delete(id)
      else this.#routers.set(id, now)
      if (was !== now) for (const router of [was, now]) touched.add(router ?? '')
    }
    const network = kind === 'endpoint' ? (value ?? before)?.network : undefined
    if (kind !== 'endpoint' || network === undefined) return
    const known = this.#addresses.get(network) ?? new Map<string, number>()
    const address = value?.address === undefined ? undefined : parseIp(addressOf(value.address))
    if (known.get(id) === address) return
    if (address === undefined) known.delete(id)
    else known.set(id, address)
    if (known.size === 0) this.#addresses.delete(network)
    else this.#addresses.set(network, known)
    const router = this.#routers.get(network)
    if (router !== undefined) touched.add(router)
  }

  /** Returns the addresses on the Swarm networks of a router. */
  of(router: string): readonly number[] {
    return [...this.#routers].flatMap(([network, own]) =>
      own === router ? [...(this.#addresses.get(network)?.values() ?? [])] : [],
    )
  }
}
