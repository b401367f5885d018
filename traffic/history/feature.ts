/** `midonet flows` and the flow log as a feature of the agent. */

import { type FlowFilter, flowRoutes } from '../../api/diagnostics.ts'
import { isDowntime } from '../../api/inspect-text.ts'
import type { FlowGap, FlowList } from '../../api/inspect-view.ts'
import type { Core, Feature } from '../../core/core.ts'
import { isWorkerDown } from '../../core/worker/down.ts'
import type { Service } from '../../driver/container/record.ts'
import type { DnsFeature } from '../../policy/dns/feature.ts'
import { formatProblem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Source } from '../../runtime/trigger.ts'
import { quickDependencies, type TraceCore } from '../../trace/dependencies.ts'
import { errorMessage } from '../../values/error.ts'
import type { TrafficFeature } from '../feature.ts'
import { denialTest } from '../plan/denials.ts'
import { type Progress, limits as readerLimits, type TrafficReader } from '../reader.ts'
import { acrossHosts } from './all-hosts.ts'
import { Gaps } from './gaps.ts'
import type { FlowLine } from './history.ts'
import { FlowLog } from './log.ts'
import { TrafficRecord } from './record.ts'
import { EntryUsage, type ListUsage } from './usage.ts'

const limits = {
  /** The time after a loss for which `isCut` is set. */
  cutMs: 300_000,
  /** The time for which a stopping agent waits for the forwarder's last reports. */
  finishMs: 1_000,
} as const

/** The started feature. */
export interface FlowsFeature extends Feature {
  /** Lists the connections, including those that the forwarder has not reported yet. @throws ForwardingError */
  readonly list: (filter: FlowFilter) => Promise<FlowList>
  /** Returns the recorded denials of this host at once, without `isFixed`. */
  readonly denied: () => readonly FlowLine[]
  /** Returns the use of a service's entries, as far as `list` has read the traffic. See `EntryUsage.of`. */
  readonly usageOf: (owner: Service) => ListUsage
}

/** Starts the record of this host's traffic. */
export function startFlows(
  scope: Scope,
  core: TraceCore & Pick<Core, 'settings' | 'names' | 'selector' | 'containers' | 'queries'>,
  { recent, lookups }: Pick<DnsFeature, 'recent' | 'lookups'>,
  { deniedLookups, traffic, stream }: TrafficFeature,
): FlowsFeature {
  const { settings, hostId, store, names, selector, containers } = core
  const log = settings.flowLog === undefined ? undefined : new FlowLog(scope, settings.flowLog)
  const gaps = new Gaps(scope, settings)
  const namesSettled = () => containers.inspections.settled()
  const shared = { stateDir: settings.stateDir, names, selector, namesSettled, recent, gaps }
  const usage = new EntryUsage(scope, {
    ...shared,
    hostId,
    store,
    stream,
    queries: lookups.queries,
  })
  const record = new TrafficRecord(scope, {
    ...shared,
    trace: quickDependencies(core),
    onDenied: (flow, packets) => log?.add(flow, packets),
    onUsed: (endpoint, use) => usage.add(endpoint, use),
  })
  // A report that was not handled cannot be read again.
  const resync = () => record.noteLoss('the agent failed to handle a report')
  const watch = <Report>(name: string, source: Source<Report>, handle: (report: Report) => void) =>
    scope.watch({ name, source, handle, resync })
  watch('flows-connections', stream, (events) => record.add(events))
  watch('flows-lookups', deniedLookups.reports, (lookups) => record.addLookups(lookups))
  traffic.waitFor(() => record.settled())
  // The last read precedes the end of the worker, whose drain step is registered later.
  scope.onDrain(() => readLast(scope, traffic))
  scope.onClose(() => record.addLookups(deniedLookups.takePending()))
  const list: FlowsFeature['list'] = async (filter) => {
    deniedLookups.flush()
    const progress = await traffic.read(readerLimits.backlogMs)
    const applies = denialTest(core)
    const flows = record
      .list(filter)
      .map(
        (line): FlowLine =>
          line.verdict === 'passed' || applies(line) ? line : { ...line, isFixed: true },
      )
    const missing = gapsOf(gaps, filter, progress)
    const notes = [
      ...record.notesOn(filter),
      ...record.notesOnLookups(filter),
      ...describeClosures(core, filter),
    ]
    return {
      flows,
      isCut: missing.some(isRecentLoss),
      ...(missing.length > 0 && { gaps: missing }),
      ...(notes.length > 0 && { notes }),
    }
  }
  const listAll = acrossHosts(core, list)
  return {
    routes: flowRoutes(listAll),
    list: listAll,
    denied: () => record.denied(),
    usageOf: (owner) => usage.of(owner),
  }
}

async function readLast(scope: Scope, traffic: TrafficReader): Promise<void> {
  try {
    await traffic.read(limits.finishMs)
  } catch (error) {
    if (!isWorkerDown(error))
      scope.warn(`cannot read the last connections for midonet flows: ${errorMessage(error)}`)
  }
}

/** Returns the gaps of the record and of one query that may hide the lines of a filter. */
function gapsOf(
  gaps: Gaps,
  { since, dropped }: FlowFilter,
  progress: Progress,
): readonly FlowGap[] {
  return [
    ...gaps.list(since),
    ...(progress === 'part' ? [{ code: 'overload' }] : []),
    ...(progress === 'nothing' ? [{ code: 'waiting' }] : []),
  ].filter((gap) => dropped !== true || hidesDenials(gap))
}

/** The other gaps are those of the sensor, and of the server names that have passed. */
function hidesDenials({ code, isOfDenials }: FlowGap): boolean {
  return isOfDenials === true || !['overload', 'no-sensor', 'too-many-names'].includes(code)
}

function isRecentLoss(gap: FlowGap): boolean {
  if (gap.last === undefined) return true
  return !isDowntime(gap) && Date.now() - Date.parse(gap.last) < limits.cutMs
}

/** The traffic of a closed interface never reaches the datapath, so it has no lines. */
function describeClosures(
  { containers, selector }: Pick<Core, 'containers' | 'selector'>,
  { name, from, to }: FlowFilter,
): readonly string[] {
  const closures = containers.closures.problems.filter(
    (problem) => problem.code === 'interface-closed',
  )
  const mentioned = closures.map(({ container }) => ({ name: container }))
  const typed = [name, from, to].filter((one) => one !== undefined)
  const selected = typed.flatMap((one) => selector.findPast(one, mentioned)?.containers ?? [])
  return closures
    .filter(({ container }) => typed.length === 0 || selected.includes(container))
    .map(formatProblem)
}
