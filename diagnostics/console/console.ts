/** The backend of the web console. */

import { createHash } from 'node:crypto'
import type {
  ConsoleView,
  Outcome,
  PolicyPage,
  PolicyPageRequest,
  Preview,
  Promised,
  TopologyView,
} from '../../api/console-view.ts'
import type { InspectRequest } from '../../api/inspect.ts'
import type { ChainSummary, Inspected, RecentConnections } from '../../api/inspect-view.ts'
import type { Operation } from '../../api/operation.ts'
import type { Core } from '../../core/core.ts'
import { version } from '../../core/version.ts'
import { isWorkerDown } from '../../core/worker/down.ts'
import { describeProblems } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { isOfPolicy } from '../../topology/policy/ids.ts'
import { referrers } from '../../topology/referrers.ts'
import { isEphemeral } from '../../topology/schema/host.ts'
import { type HostReport, reportLimits } from '../../topology/schema/report.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { FlowsFeature } from '../../traffic/history/feature.ts'
import type { PlannerFeature } from '../../traffic/plan/feature.ts'
import { errorMessage } from '../../values/error.ts'
import { reportedFlow } from '../inspect/connections.ts'
import { type DetailsDependencies, describeObject } from '../inspect/details.ts'
import { Inspector, type InspectorDependencies } from '../inspect/inspector.ts'
import { type ClusterInventory, listInventory, routerRef } from '../inspect/inventory.ts'
import { lookUp, unknownName } from '../inspect/lookup.ts'
import type { StatusSections } from '../status/status.ts'
import { hashOf } from './edited.ts'
import { Reports } from './reports.ts'
import { previewedConnections, trafficOf } from './traffic.ts'
import { ruleFieldsOf, withPhrases } from './words.ts'

const limits = {
  /** The lifetime of the cached view. Docker's names can change without a change in the store. */
  cacheMs: 2_000,
  /** The number of allowed connections, and of denied connections, that a page receives. */
  connections: 1_000,
} as const

/** A value and a hash of it, by which a page finds out whether it has changed. */
interface Stamped<T> {
  readonly value: T
  readonly stamp: string
}

/** The cached view. The traffic is combined again only after a report has changed. */
interface Shown {
  readonly atMs: number
  readonly inventory: ClusterInventory
  readonly topology: Stamped<TopologyView>
  traffic?: {
    readonly reports: readonly HostReport[]
    readonly all: DetailsDependencies['traffic']
    readonly latest: Stamped<RecentConnections>
  }
}

/** The dependencies of the console. */
export interface ConsoleDependencies extends InspectorDependencies, Pick<Core, 'settings'> {
  readonly forwarding: Pick<Core['forwarding'], 'status' | 'call'>
  readonly listFlows: FlowsFeature['list']
  readonly overview: PlannerFeature['overview']
  readonly sections: () => StatusSections
}

/** Ends a transaction whose objects are no longer those of its preview. */
class Overtaken extends Error {
  override readonly name = 'Overtaken'
  readonly code = 'OVERTAKEN'
  readonly result: Outcome['result']

  constructor(result: Outcome['result']) {
    super('the objects have changed since the preview')
    this.result = result
  }
}

/** Serves the console's view and previews. */
export class Console {
  /** The backend of the commands, which shares the console's host reports. */
  readonly inspector: Inspector
  readonly #scope: Scope
  readonly #dependencies: ConsoleDependencies
  readonly #reports: Reports
  #shown: Shown | undefined

  constructor(scope: Scope, dependencies: ConsoleDependencies) {
    const { store, hostId } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#reports = new Reports(scope, store, hostId, () => collectReport(scope, dependencies))
    this.inspector = new Inspector(dependencies, this.#reports)
    const invalidate = () => {
      this.#shown = undefined
    }
    scope.watch({
      name: 'console-view',
      source: store,
      handle: ({ changes }) => {
        if (changes.some(({ kind }) => !isEphemeral(kind))) invalidate()
      },
      resync: invalidate,
    })
  }

  /** Returns the data of all pages, without the parts whose stamps are in the list `known`. */
  async view(known: string, isReadOnly: boolean): Promise<ConsoleView> {
    const { store, sections } = this.#dependencies
    const { vteps = [], encryption } = sections()
    const reports = await this.#reports.collect()
    const { topology, traffic } = this.#current(reports)
    const hosts = store.list('host').map(({ id, name }) => {
      const report = reports.get(id)
      const addresses = store
        .list('zoneMember')
        .flatMap((member) => (member.host === id ? member.address : []))
      const isAlive = report !== undefined || store.get('hostAlive', id) !== undefined
      const omitted = { talks: undefined, refused: undefined, traffic: undefined }
      const encrypt = store.get('hostKey', id)?.mode ?? ('off' as const)
      return { id, name, isAlive, addresses, encrypt, report: report && { ...report, ...omitted } }
    })
    const stamps = known.split(',')
    return {
      stamp: topology.stamp,
      ...(!stamps.includes(topology.stamp) && { topology: topology.value }),
      trafficStamp: traffic.latest.stamp,
      ...(!stamps.includes(traffic.latest.stamp) && { traffic: traffic.latest.value }),
      now: new Date().toISOString(),
      isReadOnly,
      hosts: hosts.sort((a, b) => a.name.localeCompare(b.name)),
      switches: vteps,
      encryption,
    }
  }

  /** Describes a container as `midonet inspect` does, but from the cached view. @throws ApiError */
  async container(request: InspectRequest): Promise<Inspected> {
    const { store: reader, names } = this.#dependencies
    const { inventory, traffic } = this.#current(await this.#reports.collect())
    const wanted = { ...request, type: 'container' } as const
    const { found } = lookUp(inventory, wanted) ?? {}
    if (found === undefined) throw unknownName(inventory, wanted)
    const sources = { reader, names, inventory, traffic: traffic.all }
    return describeObject(sources, found, [])
  }

  /** Returns the policy page. Unlike the view, it covers all denials that the hosts have reported. */
  async policies(request: PolicyPageRequest): Promise<PolicyPage> {
    const { traffic } = this.#current(await this.#reports.collect())
    return this.#dependencies.overview(request, traffic.all.connections)
  }

  /** Lists the connections whose verdict a transaction would change. It throws the transaction's errors. */
  async preview(operations: readonly Operation[], check?: () => Promise<void>): Promise<Preview> {
    const { store, names } = this.#dependencies
    // The main thread loads the simulator only for previews.
    const { previewChange } = await import('./preview.js')
    const { inventory, traffic } = this.#current(await this.#reports.collectAll())
    const { talks, unchecked } = previewedConnections(inventory, traffic.all)
    const preview = await previewChange(store, names, talks, operations, check)
    return { ...preview, unchecked: [...preview.unchecked, ...unchecked] }
  }

  /** Commits a transaction if its preview still holds. The stored objects show whether it was committed before. */
  async apply(
    operations: readonly Operation[],
    { edited, before, after, lost }: Promised,
    commit: (guard: (reader: Reader) => void) => Promise<unknown>,
  ): Promise<Outcome> {
    const { store, names } = this.#dependencies
    const guard = (reader: Reader) => {
      const hash = hashOf(reader, edited)
      if (hash !== before) throw new Overtaken(hash === after ? 'applied' : 'objects-changed')
    }
    try {
      guard(store)
      const { promised } = await this.preview(operations).finally(() => guard(store))
      if (promised.lost.some((key) => !lost.includes(key))) return { result: 'blocks-more' }
      await commit(guard)
      return { result: 'applied' }
    } catch (error) {
      if (error instanceof Overtaken) return { result: error.result }
      throw withPhrases(error, [store], names)
    }
  }

  #current(byHost: ReadonlyMap<string, HostReport>): Required<Shown> {
    const { store, hostId, names, selector, liveness } = this.#dependencies
    const atMs = this.#scope.clock.now()
    if (this.#shown === undefined || atMs - this.#shown.atMs >= limits.cacheMs) {
      const inventory = listInventory(store, names, hostId, selector, liveness.isDead)
      const topology = stamped({
        ...inventory,
        routers: store.list('router').map(({ id }) => routerRef(store, names, id)),
        addressGroups: store
          .list('addressGroup')
          .filter(({ id }) => !isOfPolicy(id))
          .map(({ id, name = id }) => ({ id, name })),
        ...formsOf(store, inventory),
      })
      this.#shown = { atMs, inventory, topology }
    }
    const shown = this.#shown
    const reports = [...byHost.values()]
    const before = shown.traffic?.reports
    const isSame =
      before?.length === reports.length && before.every((report, at) => report === reports[at])
    if (shown.traffic === undefined || !isSame) {
      const all = trafficOf(store, shown.inventory, byHost)
      shown.traffic = { reports, all, latest: stamped(latestOf(all)) }
    }
    return { ...shown, traffic: shown.traffic }
  }
}

/** Returns what the forms need beyond the inventory. */
function formsOf(
  reader: Reader,
  { groups }: ClusterInventory,
): Pick<TopologyView, 'ruleFields' | 'ownMonitors'> {
  const fieldsIn = (chain: ChainSummary | undefined, end: 'src' | 'dst') =>
    (chain?.rules ?? []).flatMap(({ id }) => {
      const rule = reader.get('rule', id)
      const fields = rule && ruleFieldsOf(reader, rule, end)
      return fields ? [[id, fields] as const] : []
    })
  const rules = groups.flatMap(({ inbound, outbound }) => [
    ...fieldsIn(inbound, 'src'),
    ...fieldsIn(outbound, 'dst'),
  ])
  const monitors = reader.list('healthMonitor').flatMap(({ id, name }) => {
    const [pool, other] = referrers(reader, 'balancerPool', 'healthMonitor', id)
    return pool && !other && name === undefined ? [[pool.id, id] as const] : []
  })
  return { ruleFields: Object.fromEntries(rules), ownMonitors: Object.fromEntries(monitors) }
}

function stamped<T>(value: T): Stamped<T> {
  return { value, stamp: createHash('sha256').update(JSON.stringify(value)).digest('base64url') }
}

/** Limits allowed and denied connections separately, so that busy clients cannot hide the denials. */
function latestOf({
  connections: all,
  ...losses
}: DetailsDependencies['traffic']): RecentConnections {
  const counts = { allowed: 0, denied: 0 }
  const connections = all.filter(
    ({ verdict }) => ++counts[verdict === 'passed' ? 'allowed' : 'denied'] <= limits.connections,
  )
  return { connections, moreConnections: all.length - connections.length, ...losses }
}

async function collectReport(scope: Scope, dependencies: ConsoleDependencies): Promise<HostReport> {
  const { store, hostId: id, forwarding, settings, listFlows, sections } = dependencies
  const [status, problems, listed] = await Promise.all([
    forwarding.status(),
    scope.health.problems(),
    // Without the flows, the report says that its traffic is incomplete.
    listFlows({}).catch((error) => {
      if (!isWorkerDown(error))
        scope.warn(`cannot list the flows for the console: ${errorMessage(error)}`)
      return undefined
    }),
  ])
  const flows = listed?.flows ?? []
  const { paths = [] } = status.forwarder ?? {}
  return {
    id,
    host: id,
    version,
    datapath: status.datapath?.kind ?? 'none',
    store: `${settings.store.split(':')[0]}${store.problem === undefined ? '' : ' (degraded)'}`,
    problems: describeProblems(problems).map(({ message }) => message),
    tunnels: paths
      .map(({ host, isSilent, mtu }) => ({
        to: store.get('host', host)?.name ?? host,
        isUp: !isSilent,
        mtu,
      }))
      .sort((a, b) => Number(a.isUp) - Number(b.isUp) || b.mtu - a.mtu),
    sessions: (sections().sessions ?? []).map(({ router, peer, state, received, advertised }) => ({
      router,
      peer,
      state,
      received,
      advertised,
    })),
    refused: flows
      .filter(({ verdict }) => verdict !== 'passed')
      .map((flow) => ({ ...reportedFlow(flow), first: flow.first ?? flow.last })),
    traffic: {
      allowed: flows.filter(({ verdict }) => verdict === 'passed').map(reportedFlow),
      isComplete: listed?.isCut === false,
      gaps: listed?.gaps?.slice(-reportLimits.gaps) ?? [],
    },
    talks: [],
    hasMoreTalks: false,
  }
}
