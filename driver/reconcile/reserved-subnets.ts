/**
 * Reservation of the subnets that Docker's IPAM has not allocated itself, so that it does not choose them for another
 * network. A reservation must follow the network and not its pool, because Docker 20.10 rejects an automatically
 * chosen pool that is already reserved.
 */
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import type { Network } from '../../topology/model.ts'
import { networksOverlapping, poolsOverlapping } from '../../topology/referrers.ts'
import type { ChangeBatch } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'

type Context = Pick<DriverState, 'store' | 'links' | 'host'>

/** The interval of the passes that restore a deleted reservation. */
const passMs = 50_000

/** Updates the reservations before the call that has changed a network returns, and restores missing ones. */
export function followSubnets(scope: Scope, context: Context, everyMs = passMs): void {
  const handle = ({ changes }: ChangeBatch) => {
    const networks = changes.flatMap((change) =>
      change.kind === 'network' ? [change.before ?? [], change.value ?? []].flat() : [],
    )
    for (const subnet of localSubnets(context, networks))
      context.links.setReserved(subnet, needsReservation(context, subnet))
    return false
  }
  const triggers = [onEvent(context.store, handle)]
  const loop = scope.loop({
    name: 'subnet-reservations',
    triggers,
    everyMs,
    pass: () => syncSubnets(context),
  })
  scope.onCheck(() => loop.run())
}

/** Restores missing reservations, for example after a reboot, and removes those without a network. @throws LinkError */
function syncSubnets(context: Context): void {
  const existing = new Set(context.links.reservedSubnets())
  const failures: unknown[] = []
  for (const subnet of new Set([
    ...existing,
    ...localSubnets(context, context.store.list('network')),
  ])) {
    const isNeeded = needsReservation(context, subnet)
    try {
      if (isNeeded !== existing.has(subnet)) context.links.setReserved(subnet, isNeeded)
    } catch (error) {
      failures.push(error)
    }
  }
  if (failures.length > 0) throw failures[0]
}

/** Docker does not compare IPv6 subnets with the host's routes. */
function localSubnets({ host }: Context, networks: readonly Network[]): ReadonlySet<string> {
  const local = networks.filter(
    (network) => network.swarm !== true && (network.host ?? host) === host,
  )
  return new Set(local.flatMap(({ subnets }) => subnets.map(({ subnet }) => subnet)))
}

function needsReservation(context: Context, subnet: string): boolean {
  const hasPool = poolsOverlapping(context.store, subnet).some((pool) => pool.subnet === subnet)
  const networks = networksOverlapping(context.store, subnet).filter(
    ({ cni }) => hasPool || cni !== undefined,
  )
  return localSubnets(context, networks).has(subnet)
}
