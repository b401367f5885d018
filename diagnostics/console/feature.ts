/** The web console, `midonet ps` and `midonet inspect` as a feature of the agent. */

import { consoleRoutes } from '../../api/console.ts'
import { inspectRoutes } from '../../api/inspect.ts'
import type { Feature } from '../../core/core.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { FlowsFeature } from '../../traffic/history/feature.ts'
import type { StatusSections } from '../status/status.ts'
import { Console, type ConsoleDependencies } from './console.ts'

/** Starts the exchange of reports with other hosts. It sets no timer while no console is open. */
export function startConsole(
  scope: Scope,
  core: Omit<ConsoleDependencies, 'listFlows' | 'overview' | 'sections'>,
  flows: Pick<FlowsFeature, 'list'>,
  { overview }: Pick<ConsoleDependencies, 'overview'>,
  sections: () => StatusSections,
): Feature {
  const source = new Console(scope, { ...core, listFlows: flows.list, overview, sections })
  return {
    routes(app, transactions) {
      consoleRoutes(source)(app, transactions)
      inspectRoutes(source.inspector)(app)
    },
  }
}
