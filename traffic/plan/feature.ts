/** The planner as a feature of the agent. */
import type { PolicyPage, PolicyPageRequest } from '../../api/console-view.ts'
import { planRoutes } from '../../api/plan-routes.ts'
import type { Core, Feature } from '../../core/core.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { FlowsFeature } from '../history/feature.ts'
import { limits as historyLimits } from '../history/history.ts'
import type { ObservationsFeature } from '../observation/feature.ts'
import type { Line } from './denials.ts'
import { makeOverview } from './overview.ts'
import { makePlan } from './planner.ts'
import { type Service, Services } from './services.ts'
import { describeProjects } from './status.ts'
import { type RemoteUsage, UsageReader } from './usage.ts'

/** The interval at which an open policy page asks the other hosts. Their answers pass through the store. */
const askMs = 20_000

/** The started feature. */
export interface PlannerFeature extends Feature {
  /** Returns the console's policy page for the lines that the hosts have reported. */
  readonly overview: (request: PolicyPageRequest, lines: readonly Line[]) => Promise<PolicyPage>
  /** Returns the notes of the status. It does not wait for the forwarder. */
  readonly notes: () => readonly string[]
}

/** Starts the feature. */
export function startPlanner(
  { clock }: Scope,
  core: Pick<
    Core,
    'settings' | 'hostId' | 'store' | 'names' | 'containers' | 'selector' | 'queries'
  >,
  { cover }: Pick<ObservationsFeature, 'cover'>,
  flows: Pick<FlowsFeature, 'list' | 'denied' | 'usageOf'>,
): PlannerFeature {
  const usage = new UsageReader(core, flows)
  const routes = planRoutes(async (request) => {
    const { project, all = false } = request
    const [{ flows: lines }, coverage, remote] = await Promise.all([
      flows.list({ dropped: true, all }),
      cover(project, 'project', all),
      all ? usage.ask(project) : undefined,
    ])
    const sinceMs = Date.now() - historyLimits.keptMs
    const useOf = (services: Services, service: Service) =>
      usage.of(services, service, sinceMs, remote)
    return makePlan(core, request, { lines, coverage, useOf })
  })
  let asked: { readonly atMs: number; readonly remote: Promise<RemoteUsage> } | undefined
  const overview: PlannerFeature['overview'] = async ({ minutes, without }, lines) => {
    if (asked === undefined || clock.now() - asked.atMs >= askMs)
      asked = { atMs: clock.now(), remote: usage.ask() }
    const remote = await asked.remote
    const sinceMs = Date.now() - minutes * 60_000
    const services = new Services(core)
    return makeOverview(
      services,
      lines.filter(({ last }) => Date.parse(last) >= sinceMs),
      new Set(without),
      (service) => usage.of(services, service, sinceMs, remote),
    )
  }
  return { routes, overview, notes: () => describeProjects(core, flows.denied()) }
}
