/**
 * Binding of physical networks to host interfaces. Several hosts may be connected to one physical network,
 * but two bindings would form a loop. The first host binds it, and another host takes over when that host's
 * agent or link fails.
 */

import { objectOf } from '../api/neutron-objects/cloud.ts'
import type { Links } from '../datapath/link.ts'
import type { Problem } from '../problems/index.ts'
import type { Reader, Store } from '../topology/store/store.ts'
import { bindPort } from '../topology/tunnel.ts'
import { cableId } from './translate/network.ts'

/** A host's connections to physical networks. */
export interface PhysicalNetworkDependencies {
  readonly store: Store
  readonly hostId: string
  readonly links: Pick<Links, 'find'>
  /** Interface names by physical network name. */
  readonly interfaces: ReadonlyMap<string, string>
}

/** Binds the unserved physical networks, and releases those whose link is down. @throws StoreError */
export async function bindPhysicalNetworks({
  store,
  hostId,
  links,
  interfaces,
}: PhysicalNetworkDependencies): Promise<void> {
  for (const [network, name] of interfaces) {
    const id = cableId(network)
    const link = links.find(name)
    const isUsable = link?.up === true && link.carrier !== false
    const isDue = (reader: Reader) => {
      const binding = reader.get('binding', id)
      if (binding?.host === hostId) return !isUsable || binding.interface !== name
      const isServed = binding !== undefined && reader.get('hostAlive', binding.host) !== undefined
      return isUsable && !isServed && reader.get('port', id) !== undefined
    }
    if (!isDue(store)) continue
    await store.transact((draft) => {
      if (!isDue(draft)) return
      if (isUsable) bindPort(draft, { id, host: hostId, interface: name })
      else draft.delete('binding', id)
    })
  }
}

/** Returns a problem for each physical network that is in use but not bound on any host. */
export function findUnboundNetworks(reader: Reader): readonly Problem[] {
  const names = reader
    .list('neutron')
    .flatMap((record) => objectOf('networks', record)?.['provider:physical_network'] || [])
  return [...new Set(names)]
    .filter((name) => reader.get('binding', cableId(name)) === undefined)
    .map((network) => ({ code: 'physical-network-unbound', network }))
}
