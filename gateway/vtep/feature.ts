/** The feature that controls hardware VTEPs. */
import type { Core, Feature } from '../../agent/core.ts'
import type { Scope } from '../../runtime/scope.ts'
import { VtepControllers, type VtepStatus } from './controllers.ts'

/** Runs a controller for each switch in this host's tunnel zones. */
export function startVteps(
  scope: Scope,
  { settings, store, hostId }: Pick<Core, 'settings' | 'store' | 'hostId'>,
): Feature<{ readonly vteps: readonly VtepStatus[] }> {
  const keys = { ca: settings.vtepCa, cert: settings.vtepCert, key: settings.vtepKey }
  const controllers = new VtepControllers(scope, store, hostId, keys)
  return { status: () => ({ vteps: controllers.status() }) }
}
