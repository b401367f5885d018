/**
 * Reservation of the subnets that Docker's IPAM has not allocated itself, so that it does not choose them for another
 * network. A reservation must follow the network and not its pool, because Docker 20.10 rejects an automatically
 * chosen pool that is already reserved.
 */
import { errorMessage } from '../../text/error.ts'
import type { Network } from '../../topology/model.ts'
import { networksOverlapping, poolsOverlapping } from '../../topology/referrers.ts'
import type { DriverContext } from '../context.ts'

type Context = Pick<DriverContext, 'store' | 'links' | 'host' | 'warn'>

/** Updates the reservations before the call that has changed a network returns. Returns a function that stops this. */
export function followSubnets(context: Context): () => void {
  return context.store.watch(({ changes }) => {
    const networks = changes.flatMap((change) =>
      change.kind === 'network' ? [change.before ?? [], change.value ?? []].flat() : [],
    )
    for (const subnet of localSubnets(context, networks))
      update(context, subnet, needsReservation(context, subnet))
  })
}

/** Restores missing reservations, for example after a reboot, and removes those without a network. @throws LinkError */
export function syncSubnets(context: Context): void {
  const existing = new Set(context.links.reservedSubnets())
  for (const subnet of new Set([
    ...existing,
    ...localSubnets(context, context.store.list('network')),
  ])) {
    const isNeeded = needsReservation(context, subnet)
    if (isNeeded !== existing.has(subnet)) update(context, subnet, isNeeded)
  }
}

function update({ links, warn }: Context, subnet: string, isReserved: boolean): void {
  try {
    links.setReserved(subnet, isReserved)
  } catch (error) {
    warn(`the route that reserves subnet ${subnet} could not be updated: ${errorMessage(error)}`)
  }
}

/** Docker does not compare IPv6 subnets with the host's routes. */
function localSubnets({ host }: Context, networks: readonly Network[]): ReadonlySet<string> {
  const local = networks.filter((one) => one.swarm !== true && (one.host ?? host) === host)
  return new Set(local.flatMap(({ subnets }) => subnets.map(({ subnet }) => subnet)))
}

function needsReservation(context: Context, subnet: string): boolean {
  const hasPool = poolsOverlapping(context.store, subnet).some((pool) => pool.subnet === subnet)
  const networks = networksOverlapping(context.store, subnet).filter(
    ({ cni }) => hasPool || cni !== undefined,
  )
  return localSubnets(context, networks).has(subnet)
}
