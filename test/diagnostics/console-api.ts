/** The console's routes on a store, for the programs that open it in a browser. */
import { createApi } from '../../api/api.ts'
import type { FlowList } from '../../api/inspect-view.ts'
import { startConsole } from '../../diagnostics/console/feature.ts'
import type { Service } from '../../driver/container/record.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Store } from '../../topology/store/store.ts'
import type { ListUsage } from '../../traffic/history/usage.ts'
import { startPlanner } from '../../traffic/plan/feature.ts'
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
  const usageOf = ({ project, name }: Service): ListUsage => {
    const uses = flows.flatMap(({ from, to, last, allowingEntries = [] }) =>
      allowingEntries
        .filter(({ direction }) =>
          (direction === 'egress' ? from : to).startsWith(`${project}-${name}-`),
        )
        .map((allowing) => ({ ...allowing, lastMs: Date.parse(last) })),
    )
    return { firstMs: 0, completeSinceMs: 0, uses }
  }
  const cover = () => Promise.reject(new RangeError('no container is observed'))
  const planner = startPlanner(scope, core, { cover }, { list, denied: () => [], usageOf })
  const { routes } = startConsole(scope, core, { list }, planner, () => ({}))
  return createApi({ store, names: core.names, routes: routes ? [routes] : [] })
}
