/** `midonet policy report` as a feature of the agent. */

import { join } from 'node:path'
import { ApiError } from '../../api/error.ts'
import { type NetworkReports, reportRoutes } from '../../api/report.ts'
import type { Core, Feature } from '../../core/core.ts'
import { type Selector, severalContainers } from '../../driver/container/select.ts'
import { hostAddressesOf } from '../../driver/model/policy/host-peers.ts'
import type { DnsFeature } from '../../policy/dns/feature.ts'
import type { Scope } from '../../runtime/scope.ts'
import { closest } from '../../text/typing.ts'
import type { TrafficFeature } from '../feature.ts'
import { offerFor } from '../plan/job-offer.ts'
import { Recorder } from './recorder.ts'
import type { Run } from './run.ts'
import { endedMax, type Runs } from './runs.ts'

/** Starts the feature. */
export function startReports(
  scope: Scope,
  core: Pick<
    Core,
    'settings' | 'hostId' | 'store' | 'links' | 'names' | 'docker' | 'containers' | 'selector'
  >,
  { lookups, recent, searchOf }: Pick<DnsFeature, 'lookups' | 'recent' | 'searchOf'>,
  { deniedLookups, traffic, stream }: TrafficFeature,
): Feature & NetworkReports {
  const { settings, hostId, store, links, names, docker, containers, selector } = core
  const recorder = new Recorder(scope, {
    store,
    hostId,
    recent,
    selector,
    hostAddresses: hostAddressesOf(links),
    folder: join(settings.stateDir, 'reports'),
    stream,
    queries: lookups.queries,
    deniedLookups: deniedLookups.unabridged,
    async read(endpoints) {
      await traffic.readPorts(endpoints)
      deniedLookups.flush(endpoints)
    },
    nameOf: (endpoint) => names.get(endpoint),
    containerOf: (endpoint) => containers.records.ofEndpoint(endpoint),
    searchOf,
    offerFor: (endpoint, line) => offerFor(core, endpoint, line),
    nameUpdates: docker.updates,
  })
  const { runs } = recorder
  const routes = reportRoutes({
    async report(container) {
      // The latest run may be that of a container that Docker has not named yet.
      await containers.inspections.settled()
      if (runs.list().some(({ name, endedMs }) => name === '' && endedMs === undefined))
        await docker.refresh()
      return recorder.report(findRun(runs, selector, container))
    },
    reported: () => namesOf(runs),
  })
  const reportOfNetwork = async (id: string) => {
    const [run] = runs
      .list()
      .filter(({ network }) => network === id)
      .sort((a, b) => a.startedMs - b.startedMs)
    return run && recorder.report(run)
  }
  return { routes, reportOfNetwork, jobDenials: recorder.jobDenials }
}

function namesOf(runs: Runs): readonly string[] {
  return [...new Set(runs.list().flatMap(({ name }) => name || []))]
}

/** Returns the latest run of the one container that a name or the start of an id stands for. @throws ApiError */
export function findRun(runs: Runs, selector: Pick<Selector, 'findPast'>, typed: string): Run {
  const all = runs.list().toSorted((a, b) => b.startedMs - a.startedMs)
  const selected = selector.findPast(typed, all)
  const hasName = all.some(({ name }) => name === typed)
  const named = all.filter(({ name }) =>
    hasName ? name === typed : selected?.containers.includes(name),
  )
  // A running container has its name now, and an ended one had it earlier.
  const running = named.filter(({ endedMs }) => endedMs === undefined)
  const [latest, ...others] = running.length > 0 ? running : named
  const containers = [...new Set([latest, ...others].flatMap((run) => run?.name ?? []))]
  if (selected !== undefined && !hasName && (containers.length > 1 || selected.note !== undefined))
    throw severalContainers(typed, { ...selected, containers })
  if (latest !== undefined) return latest
  // A short prefix could be the name of a container without a report, such as db.
  const matches = typed.length < 4 ? [] : all.filter(({ container }) => container.startsWith(typed))
  if (matches.some(({ container }) => container !== matches[0]?.container))
    throw new ApiError(
      'CONFLICT',
      `the ids of several containers start with ${typed}; give more of the id`,
    )
  if (matches[0] !== undefined) return matches[0]
  if (!runs.isLoaded)
    throw new ApiError('BUSY', 'the stored reports cannot be read; see midonet status')
  const similar = closest(typed, namesOf(runs))
  const hint = similar
    ? `did you mean ${similar}?`
    : `a host has reports of its running containers with a policy, and of the last ${endedMax} that have ended`
  throw new ApiError(
    'NOT_FOUND',
    `${selected?.kind ?? 'container'} ${typed} has no report on this host; ${hint}`,
  )
}
