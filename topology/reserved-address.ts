/** The addresses that load balancers use, and that no container must get by chance. */
import type { LoadBalancer, Network, Pool, Vip } from './model.ts'
import { reservedMark } from './references.ts'
import { marked, networksOverlapping } from './referrers.ts'
import type { Reader } from './store/store.ts'

/** Returns whether a manual VIP or a member without an endpoint has an address, on the router of a pool's network. */
export function isReserved(reader: Reader, { subnet }: Pool, address: string): boolean {
  const mark = reservedMark(address)
  return [...marked(reader, 'vip', mark), ...marked(reader, 'poolMember', mark)].some(
    ({ pool }) => {
      const balancer = reader.get('loadBalancer', reader.get('balancerPool', pool)?.loadBalancer)
      // A load balancer moves to a recreated network only once its name is known, which may be after the first start.
      return networksOverlapping(reader, subnet).some(
        (network) =>
          serves(balancer, network) ||
          (network.host !== undefined && balancer?.awaitedNetwork?.host === network.host),
      )
    },
  )
}

/**
 * Returns the manual VIP that has an address of a pool. A request does not name its network, so a VIP counts only if
 * no tenant with another router has the same subnet.
 */
export function vipAt(reader: Reader, { subnet }: Pool, address: string): Vip | undefined {
  return marked(reader, 'vip', reservedMark(address)).find(({ loadBalancer }) => {
    const networks = networksOverlapping(reader, subnet)
    const balancer = reader.get('loadBalancer', loadBalancer)
    return networks.length > 0 && networks.every((network) => serves(balancer, network))
  })
}

function serves(balancer: LoadBalancer | undefined, { router }: Network): boolean {
  return router !== undefined && balancer?.router === router
}
