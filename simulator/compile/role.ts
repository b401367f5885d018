/** Classification of router ports as uplinks or as gateways of internal networks. */
import type { Network } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import { tenantLink } from '../../topology/uplink.ts'
import { valueAt } from '../../values/lookup.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'

/** Maintains the `role` of each router port. */
export class PortRoles {
  /** The gateway port of each internal network. The networks of several hosts may share a port. */
  readonly #internal = new Map<string, string>()
  readonly #uplinks = new Set<string>()

  /** Applies a batch after the ports. Pushes the tags of ports whose role has changed. */
  apply(changes: readonly Change[], { ports }: Devices, tags: Tag[]): void {
    const touched: (string | undefined)[] = []
    for (const { kind, id, value } of changes) {
      if (kind === 'network') touched.push(this.#internal.get(id), this.#changeNetwork(id, value))
      if (kind === 'uplink' && value === undefined) this.#uplinks.delete(id)
      else if (kind === 'uplink') this.#uplinks.add(id)
      if (kind === 'uplink' || (kind === 'port' && value?.kind === 'router')) touched.push(id)
    }
    if (touched.length === 0) return
    const gateways = new Set(this.#internal.values())
    for (const id of touched) {
      const port = valueAt(ports, id)
      if (port?.kind !== 'router') continue
      const role = gateways.has(port.id) ? 'internal' : this.#isUplink(port) ? 'uplink' : undefined
      if (role !== port.role) tags.push(port.tag)
      port.role = role
    }
  }

  #changeNetwork(id: string, network: Network | undefined): string | undefined {
    const gateway = network?.internal === true ? network.routerPort : undefined
    if (gateway === undefined) this.#internal.delete(id)
    else this.#internal.set(id, gateway)
    return gateway
  }

  #isUplink({ id, router }: VirtualRouterPort): boolean {
    return this.#uplinks.has(id) || id === tenantLink(router.id).id
  }
}
