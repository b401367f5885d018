/** `midonet events` as a feature of the agent. */
import { join } from 'node:path'
import { eventRoutes } from '../../api/diagnostics.ts'
import type { Core, Feature } from '../../core/core.ts'
import { version } from '../../core/version.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Occurrence } from './event.ts'
import { EventHistory } from './history.ts'
import { EventRecorder, type RecorderDependencies } from './recorder.ts'

/** The started feature. */
export interface EventsFeature extends Feature {
  /** Adds an event that is not a change of the topology. */
  readonly record: (occurrence: Occurrence) => void
}

/** Records the start of the agent, all later changes of the store, and the agent's stop. */
export function startEvents(
  scope: Scope,
  core: Pick<Core, 'settings'> & RecorderDependencies,
): EventsFeature {
  const history = new EventHistory(scope, join(core.settings.stateDir, 'events'))
  const recorder = new EventRecorder(scope, history, core)
  const recordAgent = (action: string) =>
    recorder.record({ type: 'agent', action, name: '', attributes: { version } })
  recordAgent('start')
  scope.onClose(() => recordAgent('stop'))
  return {
    routes: eventRoutes(({ since, ...filter }) => recorder.list({ ...filter, sinceMs: since })),
    record: (occurrence) => recorder.record(occurrence),
  }
}
