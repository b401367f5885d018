/** Translation of QoS policies. Neutron's egress direction is the traffic that enters the bridge port. */
import type { Neutron } from '../../api/neutron-objects/resource.ts'
import { nameOf, type Plan } from './plan.ts'

/** Adds a QoS policy with its egress bandwidth limit and DSCP mark. */
export function translateQosPolicy(plan: Plan, policy: Neutron['qos_policies']): void {
  const { id, rules } = policy
  const limit = rules.find(
    (rule) => rule.type === 'bandwidth_limit' && rule.direction !== 'ingress',
  )
  const dscp = rules.find((rule) => rule.type === 'dscp_marking')?.dscp_mark
  const kbps = Math.min(limit?.max_kbps ?? 0, 400_000_000)
  // Neutron's agents default to a burst of 80% of one second's traffic.
  const burstKb = Math.min(limit?.max_burst_kbps || Math.ceil(kbps * 0.8), 32_000_000)
  plan.add('qosPolicy', {
    id,
    name: nameOf(policy),
    ...(dscp !== undefined && { dscp }),
    ...(kbps > 0 && { bandwidth: { kbps, burstKb } }),
  })
}
