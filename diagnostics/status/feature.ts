/** `midonet status`, the metrics and the event log as a feature of the agent. */

import { metricsRoutes, statusRoutes } from '../../api/diagnostics.ts'
import type { Core, Feature } from '../../core/core.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Source } from '../../runtime/trigger.ts'
import type { TrafficFeature } from '../../traffic/feature.ts'
import type { EventsFeature } from '../events/feature.ts'
import { collectStatus, type StatusDependencies } from './collect.ts'
import { describeReady, EventLog } from './event-log.ts'
import { Metrics } from './metrics.ts'
import { addDerivedProblems } from './problems.ts'

/** The other features that the status reads. */
export interface StatusFeatureDependencies
  extends Pick<StatusDependencies, 'sections' | 'projectNotes' | 'storeUrl'> {
  readonly events: Pick<EventsFeature, 'record'>
  readonly traffic: Pick<TrafficFeature, 'deniedLookups'>
  /** False if the underlay is the host's address in a managed cluster, which the operator has not set. */
  readonly isUnderlaySetting: boolean
}

/** Starts the feature. */
export function startStatus(
  scope: Scope,
  core: Omit<Core, 'sandboxes' | 'deletionGuard'>,
  {
    events,
    traffic,
    sections,
    projectNotes,
    storeUrl,
    isUnderlaySetting,
  }: StatusFeatureDependencies,
): Feature {
  const { timers, forwarding, driverCalls } = core
  const dependencies = { ...core, sections, projectNotes, storeUrl }
  addDerivedProblems(scope, core, isUnderlaySetting)
  const metrics = new Metrics(scope, dependencies)
  const count = <Report>(name: string, source: Source<Report>, handle: (report: Report) => void) =>
    // A report that was not handled cannot be read again.
    scope.watch({
      name,
      source,
      handle,
      resync: () => scope.warn(`task ${name} did not count a report`),
    })
  count('metrics-denials', forwarding.traffic, (report) => metrics.countDenied(report))
  count('metrics-lookups', traffic.deniedLookups.reports, (all) => metrics.countLookups(all))
  count('metrics-upcalls', forwarding.timings, (seconds) => metrics.timeUpcalls(seconds))
  count('metrics-calls', driverCalls, (timing) =>
    metrics.timeCall(timing.call, timing.outcome, timing.seconds),
  )
  new EventLog(scope, {
    ready: () => describeReady(dependencies),
    record: events.record,
    checkMs: timers.eventLog,
  })
  return {
    routes(app) {
      statusRoutes((options) => collectStatus(scope, dependencies, options))(app)
      metricsRoutes(() => metrics.text())(app)
    },
  }
}
