/**
 * Load balancers on the private router of a Docker network. The router is deleted with its network, and Docker
 * gives the next network a new id. The load balancer therefore remembers the network's name, and moves to the
 * next network of that name on the host.
 */

import { isOfService } from '../../../topology/generated.ts'
import type { LoadBalancer, Network } from '../../../topology/model.ts'
import { referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader, Store } from '../../../topology/store/store.ts'
import { replaceBalancer } from '../balance/service-pool.ts'

/** Makes the load balancer of a router that is about to be deleted wait for the network's successor. */
export function awaitNetwork(draft: Draft, router: string, network: Network): void {
  const [balancer] = referrers(draft, 'loadBalancer', 'router', router)
  if (balancer === undefined) return
  const { awaitedNetwork: _, ...rest } = balancer
  const { host, names: [name] = [] } = draft.get('dockerName', network.id) ?? {}
  const isKnown = host !== undefined && name !== undefined
  draft.put('loadBalancer', isKnown ? { ...rest, awaitedNetwork: { host, name } } : rest)
}

/** Returns the networks of a host whose private router has a load balancer. Their names must be stored. */
export function balancedNetworks(reader: Reader, host: string): readonly Network[] {
  const routers = new Set(reader.list('loadBalancer').map(({ router }) => router))
  return privateNetworks(reader, host).filter(({ router }) => routers.has(router))
}

/** Returns the networks of a host that a waiting load balancer could move to. */
export function candidateNetworks(reader: Reader, host: string): readonly Network[] {
  if (waitingBalancers(reader, host).length === 0) return []
  // A container with the VIP label may have joined the new network first.
  const routers = new Set(
    reader.list('loadBalancer').flatMap(({ id, router }) => (isOfService(id) ? [] : router)),
  )
  return privateNetworks(reader, host).filter(({ router }) => !routers.has(router))
}

/** Moves waiting load balancers to their networks. `names` has Docker's names by network id. */
export async function attachBalancers(
  store: Store,
  host: string,
  names: ReadonlyMap<string, string>,
): Promise<void> {
  const findMove = (reader: Reader) => {
    for (const { id, router } of candidateNetworks(reader, host))
      for (const { awaitedNetwork, ...rest } of waitingBalancers(reader, host))
        if (awaitedNetwork?.name === names.get(id)) return { ...rest, router }
    return undefined
  }
  if (findMove(store) === undefined) return
  await store.transact((draft) => {
    for (let moved = findMove(draft); moved !== undefined; moved = findMove(draft))
      replaceBalancer(draft, moved)
  })
}

function waitingBalancers(reader: Reader, host: string): readonly LoadBalancer[] {
  return reader
    .list('loadBalancer')
    .filter(({ router, awaitedNetwork }) => router === undefined && awaitedNetwork?.host === host)
}

function privateNetworks(reader: Reader, host: string): readonly Network[] {
  return reader
    .list('network')
    .filter(
      (network) =>
        network.host === host && network.cni === undefined && network.router === network.id,
    )
}
