/** The console's routes on a store, for the programs that open it in a browser. */
import { createApi } from '../../api/api.ts'
import type { FlowList } from '../../api/inspect-view.ts'
import { startConsole } from '../../diagnostics/console/feature.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Store } from '../../topology/store/store.ts'
import { coreOf } from './core.ts'

/** Returns an API whose console shows `flows` as the traffic of the host. */
export function consoleApi(
  scope: Scope,
  store: Store,
  host: string,
  flows: FlowList['flows'] = [],
) {
  const core = coreOf(scope, store, host)
  const list = async () => ({ flows, isCut: false })
  // The store has containers of a Docker that does not exist, which the page must not show as a problem.
  scope.health.problems = async () => []
  const { routes } = startConsole(scope, core, { list }, () => ({}))
  return createApi({ store, names: core.names, routes: routes ? [routes] : [] })
}
