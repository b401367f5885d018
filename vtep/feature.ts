/** The feature that controls hardware VTEPs. */
import type { Core, Feature } from '../core/core.ts'
import { OnDemand } from '../runtime/on-demand.ts'
import type { Scope } from '../runtime/scope.ts'
import { onStore } from '../runtime/trigger.ts'
import type { VtepStatus } from './controllers.ts'

/** Runs a controller for each switch in this host's tunnel zones. */
export async function startVteps(
  scope: Scope,
  { settings, store, hostId }: Pick<Core, 'settings' | 'store' | 'hostId'>,
): Promise<Feature<{ readonly vteps: readonly VtepStatus[] }>> {
  const keys = { ca: settings.vtepCa, cert: settings.vtepCert, key: settings.vtepKey }
  const controllers = await OnDemand.open(scope, {
    name: 'vtep-start',
    isNeeded: store.list('vtep').length > 0,
    trigger: onStore(store, ({ kind }) => kind === 'vtep'),
    async start(own) {
      const { VtepControllers } = await import('./controllers.js')
      return new VtepControllers(own, store, hostId, keys)
    },
  })
  return {
    status: () => ({ vteps: controllers.current?.status() ?? [] }),
    settled: () => controllers.settled(),
  }
}
