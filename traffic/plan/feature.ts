/** The planner as a feature of the agent. */
import { planRoutes } from '../../api/plan-routes.ts'
import type { Core, Feature } from '../../core/core.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { FlowsFeature } from '../history/feature.ts'
import type { ObservationsFeature } from '../observation/feature.ts'
import { makePlan } from './planner.ts'

/** Starts the feature. */
export function startPlanner(
  _scope: Scope,
  core: Pick<Core, 'settings' | 'hostId' | 'store' | 'names' | 'containers' | 'selector'>,
  { cover }: Pick<ObservationsFeature, 'cover'>,
  flows: Pick<FlowsFeature, 'list'>,
): Feature {
  const routes = planRoutes(async (request) => {
    const [{ flows: lines }, coverage] = await Promise.all([
      flows.list({ dropped: true }),
      cover(request.project, 'project', request.all === true),
    ])
    return makePlan(core, request, { lines, coverage })
  })
  return { routes }
}
