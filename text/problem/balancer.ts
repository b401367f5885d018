/** Problems of load balancers. */
import type { Catalog } from './catalog.ts'

interface Pool {
  readonly balancer: string
  readonly pool: string
  readonly members: number
  /** The number of members that fail their health check. */
  readonly failing: number
}

function causeOf({ members, failing }: Pool): string {
  if (members === 0) return "add a member of the VIP's address family"
  if (failing === 0) return 'all members are down or have weight 0, so enable one'
  return `the health check fails for ${failing} of ${members} members, so check that they run and listen on their port`
}

/** The catalog of load balancer problems. */
export const balancerProblems = {
  'pool-no-healthy-member': (p: Pool) =>
    `load balancer ${p.balancer}: pool ${p.pool} has no healthy member and accepts no connections; ${causeOf(p)}`,
} satisfies Catalog
