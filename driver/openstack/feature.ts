/** The OpenStack feature. It is idle unless OpenStack uses this agent. */
import type { Core, Feature } from '../../agent/core.ts'
import { neutronRoutes } from '../../api/neutron.ts'
import type { Scope } from '../../runtime/scope.ts'
import { OpenStack } from './openstack.ts'

/** Serves the Neutron plugin and `mm-ctl`, and maintains this host's physical networks and metadata proxy. */
export function startOpenStack(
  scope: Scope,
  core: Pick<Core, 'settings' | 'store' | 'hostId' | 'links' | 'deletionGuard' | 'forwarding'>,
): Feature {
  const openStack = new OpenStack(scope, core)
  return { routes: neutronRoutes((call, body) => openStack.handle(call, body)) }
}
