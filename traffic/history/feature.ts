/** `midonet flows` and the flow log as a feature of the agent. */

import { type FlowFilter, flowRoutes } from '../../api/diagnostics.ts'
import type { FlowList } from '../../api/inspect-view.ts'
import type { Core, Feature } from '../../core/core.ts'
import type { DnsFeature } from '../../policy/dns/feature.ts'
import { formatProblem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Source } from '../../runtime/trigger.ts'
import { quickDependencies, type TraceCore } from '../../trace/dependencies.ts'
import type { TrafficFeature } from '../feature.ts'
import { limits as readerLimits } from '../reader.ts'
import { acrossHosts } from './all-hosts.ts'
import { FlowLog } from './log.ts'
import { TrafficRecord } from './record.ts'

/** The started feature. */
export interface FlowsFeature extends Feature {
  /** Lists the connections, including those that the forwarder has not reported yet. @throws ForwardingError */
  readonly list: (filter: FlowFilter) => Promise<FlowList>
}

/** Starts the record of this host's traffic. */
export function startFlows(
  scope: Scope,
  core: TraceCore & Pick<Core, 'settings' | 'names' | 'selector' | 'containers' | 'queries'>,
  { recent }: Pick<DnsFeature, 'recent'>,
  { deniedLookups, traffic, stream }: TrafficFeature,
): FlowsFeature {
  const { settings, names, selector, containers } = core
  const log = settings.flowLog === undefined ? undefined : new FlowLog(scope, settings.flowLog)
  const record = new TrafficRecord(scope, {
    stateDir: settings.stateDir,
    trace: quickDependencies(core),
    names,
    selector,
    namesSettled: () => containers.inspections.settled(),
    recent,
    onDenied: (flow, packets) => log?.add(flow, packets),
  })
  // A report that was not handled cannot be read again.
  const resync = () => record.noteLoss('the agent failed to handle a report')
  const watch = <Report>(name: string, source: Source<Report>, handle: (report: Report) => void) =>
    scope.watch({ name, source, handle, resync })
  watch('flows-connections', stream, (events) => record.add(events))
  watch('flows-lookups', deniedLookups.reports, (lookups) => record.addLookups(lookups))
  traffic.waitFor(() => record.settled())
  scope.onClose(() => record.addLookups(deniedLookups.takePending()))
  const list: FlowsFeature['list'] = async (filter) => {
    deniedLookups.flush()
    const progress = await traffic.read(readerLimits.backlogMs)
    const flows = record.list(filter)
    const ofAllowed = [
      ...record.gaps.list(),
      ...(progress === 'part' ? [{ code: 'overload' }] : []),
    ]
    const gaps = [
      ...(filter.dropped === true ? [] : ofAllowed),
      ...(progress === 'nothing' ? [{ code: 'waiting' }] : []),
    ]
    const isCut = gaps.length > 0
    const notes = [...record.notesOn(filter), ...describeClosures(core, filter)]
    return { flows, isCut, ...(isCut && { gaps }), ...(notes.length > 0 && { notes }) }
  }
  return { routes: flowRoutes(acrossHosts(core, list)), list }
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
