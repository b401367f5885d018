/** The OpenStack feature. It is loaded only if OpenStack uses this agent. */

import { neutronRoutes } from '../api/neutron.ts'
import type { Core, Feature } from '../core/core.ts'
import { OnDemand } from '../runtime/on-demand.ts'
import type { Scope } from '../runtime/scope.ts'
import { onStore } from '../runtime/trigger.ts'
import { metadataPortId } from '../topology/metadata.ts'

/** Serves the Neutron plugin and `mm-ctl`, and maintains this host's physical networks and metadata proxy. */
export async function startOpenStack(
  scope: Scope,
  core: Pick<Core, 'settings' | 'store' | 'hostId' | 'links' | 'deletionGuard' | 'forwarding'>,
): Promise<Feature> {
  const { settings, store, hostId } = core
  const openStack = await OnDemand.open(scope, {
    name: 'openstack-start',
    isNeeded:
      (settings.physicalNetworks ?? settings.metadataServer) !== undefined ||
      store.list('neutron').length > 0 ||
      store.get('port', metadataPortId(hostId)) !== undefined,
    trigger: onStore(store, ({ kind, before }) => kind === 'neutron' && before === undefined),
    start: async (own) => new (await import('./openstack.js')).OpenStack(own, core),
  })
  return { routes: neutronRoutes(async (call, body) => (await openStack.get()).handle(call, body)) }
}
