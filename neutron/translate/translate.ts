/**
 * Translation of Neutron objects into the topology, as pure functions of an object and the objects that it
 * reads.
 *
 * Changes arrive in any order and can be lost, so any mix of old and new objects is accepted. An object waits
 * for a missing network, router or group. If two objects have the same address, the newer object gets it.
 */
import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import type { Neutron, Resource } from '../../api/neutron-objects/resource.ts'
import { translateSubnet } from './dhcp.ts'
import { translateLoadBalancer } from './load-balancer.ts'
import { translateNetwork } from './network.ts'
import { Plan } from './plan.ts'
import { translatePort } from './port.ts'
import { translateQosPolicy } from './qos.ts'
import { translateRouter } from './router.ts'
import { translateSecurityGroup } from './security-group.ts'

/** The translator of each resource. Address groups, trunks and floating IPs are read by other translators. */
const translations: {
  readonly [R in Resource]?: (plan: Plan, cloud: Cloud, object: Neutron[R]) => void
} = {
  qos_policies: (plan, _, policy) => translateQosPolicy(plan, policy),
  security_groups: translateSecurityGroup,
  networks: translateNetwork,
  subnets: translateSubnet,
  routers: translateRouter,
  ports: translatePort,
  loadbalancers: translateLoadBalancer,
}

/** Translates an object. The plan of a deleted object is empty. */
export function translate<R extends Resource>(
  cloud: Cloud,
  resource: R,
  object: Neutron[R] | undefined,
): Plan {
  const plan = new Plan()
  if (object !== undefined) translations[resource]?.(plan, cloud, object)
  return plan
}
