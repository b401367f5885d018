/** Selection of the new networks without egress that their host can reach (topology/host-access.ts). */
import { gatewayModeKeys } from '../../../topology/host-access.ts'
import type { NetworkPlan } from './network.ts'

/** Returns the plan of a local Docker network, with the stored options that grant access from the host. */
export function withHostAccess(
  plan: NetworkPlan,
  userOptions: Readonly<Record<string, unknown>>,
): NetworkPlan {
  const { options } = plan
  const hasEgress = !options.internal && options.gatewayMode === 'virtual'
  // A named bridge may span hosts, or have a router of the user's at the gateway address.
  if (hasEgress || options.bridge !== undefined) return plan
  const given = { ...options.given }
  for (const family of [4, 6] as const) {
    const key = gatewayModeKeys[family]
    const subnets = family === 4 ? plan.subnets : plan.subnets6
    if (subnets.length > 0 && userOptions[key] !== 'isolated') given[key] = 'nat'
  }
  return { ...plan, options: { ...options, given } }
}
