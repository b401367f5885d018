/** A host with services, a history and an observation, for the tests of the planner. */
import type { Flow } from '../../api/inspect-view.ts'
import type { Plan, PlanRequest } from '../../api/plan.ts'
import type { Container } from '../../driver/container/record.ts'
import { resolvePolicy } from '../../driver/model/policy/effective.ts'
import { readPolicy } from '../../driver/model/policy/options.ts'
import { lookUpNames, type Names } from '../../names/names.ts'
import { Scope } from '../../runtime/scope.ts'
import { HostQueries } from '../../topology/host-queries.ts'
import { parseEntry } from '../../topology/policy/entry.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { ListUsage } from '../../traffic/history/usage.ts'
import { Observation } from '../../traffic/observation/observation.ts'
import { makeOverview } from '../../traffic/plan/overview.ts'
import { makePlan } from '../../traffic/plan/planner.ts'
import { keyOf, type Service, type ServiceSources, Services } from '../../traffic/plan/services.ts'
import { UsageReader } from '../../traffic/plan/usage.ts'
import { selectorOf } from '../driver/selector.ts'

/** Returns the sources of a host without Docker. `existing` has the records of its containers. */
export function serviceSourcesOf(
  store: Reader,
  names: Names,
  existing: readonly Container[] = [],
): ServiceSources {
  const ofEndpoint = (id: string) =>
    existing.find(({ networks }) => networks.some(({ endpoint }) => endpoint === id))
  const records = {
    existing,
    deleted: [],
    ofEndpoint,
    rememberedOf: () => ({}),
    amendedOf: () => ({}),
    originOf: () => 'user' as const,
    projects: { servicesOf: () => [] },
  }
  const selector = selectorOf(store, names)
  return {
    store,
    hostId: 'h1',
    names,
    settings: {},
    selector,
    containers: { records, amendments: { latestOf: () => undefined } },
  }
}

const networks = { shop_default: '10.1.0', edge: '10.2.0' } as const

type Labels = Readonly<Partial<Record<'ingress' | 'egress' | 'observe', string>>>
type NetworkName = keyof typeof networks

/** The network `shop_default` has `options`. A service is written as `PROJECT/SERVICE`, or as a container's name. */
export async function plannedHost(options: Readonly<Record<string, string>> = {}) {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    for (const id of ['h1', 'h2']) draft.put('host', { id, name: id })
    for (const [id, prefix] of Object.entries(networks)) {
      draft.put('bridge', { id, adminUp: true })
      draft.put('network', {
        ...{ id, bridge: id, internal: false, ownsBridge: true, gatewayMode: 'virtual', mtu: 1500 },
        options: id === 'edge' ? {} : options,
        subnets: [{ subnet: `${prefix}.0/24`, gateway: `${prefix}.1/24` }],
        subnets6: [],
      })
      draft.put('dockerName', { id, host: 'h1', names: [id] })
    }
  })
  const names = lookUpNames(
    (id) => store.get('dockerName', id)?.names[0],
    () => [],
  )
  const containers: Container[] = []
  const sources = serviceSourcesOf(store, names, containers)
  const lines: Flow[] = []
  const ends = new Map<string, { name: string; address: string; id: string }>()
  const observation = new Observation('shop_default', 0)
  const usages = new Map<string, ListUsage>()
  const scope = new Scope()
  const usage = new UsageReader(
    { ...sources, queries: new HostQueries(scope, store, 'h1') },
    {
      list: async () => ({ flows: lines, isCut: false }),
      usageOf: (owner) =>
        usages.get(keyOf(owner)) ?? { firstMs: Date.now(), completeSinceMs: Date.now(), uses: [] },
    },
  )
  await scope.close()
  const useOf = (services: Services, service: Service) =>
    usage.of(services, service, Date.now() - 3_600_000)

  /** Starts a container of a service, or replaces it. */
  async function up(
    path: string,
    given: Labels = {},
    on: NetworkName = 'shop_default',
    host = 'h1',
  ) {
    const [project, name = ''] = path.includes('/') ? path.split('/') : [undefined, path]
    const number = ends.size + 2
    const end = ends.get(path) ?? {
      id: `e${number}`,
      name: project ? `${project}-${name}-1` : name,
      address: `${networks[on]}.${number}`,
    }
    const { id } = end
    const labels = Object.fromEntries(
      Object.entries(given).map(([key, text]) => [`org.midonet.${key}`, text]),
    )
    const service = project === undefined ? undefined : { project, name }
    const aliases = [...new Set([end.name, name])]
    ends.set(path, end)
    await store.transact((draft) => {
      const network = draft.get('network', on) ?? {
        options: {},
        gatewayMode: 'virtual',
        internal: false,
      }
      draft.put('port', { id, kind: 'bridge', bridge: on, adminUp: true })
      draft.put('binding', { id, host, interface: `mn${id}` })
      draft.put('endpoint', {
        ...{ id, network: on, host, address: `${end.address}/24`, publications: [] },
        mac: `02:00:00:00:00:${id.slice(1).padStart(2, '0')}`,
        ...resolvePolicy(draft, { policy: readPolicy(labels), securityGroups: [] }, network),
      })
      draft.put('dockerName', { id, host, names: aliases, ...(service && { service }) })
    })
    const at = containers.findIndex((container) => container.id === id)
    containers[at < 0 ? containers.length : at] = {
      ...{
        id,
        name: end.name,
        image: '',
        createdMs: 86_400_000,
        labels,
        service,
        config: undefined,
      },
      networks: [{ id: on, name: on, endpoint: id, names: aliases, options: {} }],
    }
  }

  /** Records a denial between services or addresses. */
  function deny(from: string, to: string, port: number, more: Partial<Flow> = {}): Flow {
    const [client, server] = [from, to].map((one) => ends.get(one) ?? { name: one, address: one })
    const line: Flow = {
      ...{
        from: client?.name ?? '',
        src: client?.address ?? '',
        to: server?.name ?? '',
        dst: server?.address ?? '',
      },
      ...{
        protocol: 'tcp',
        port,
        verdict: 'refused',
        cause: '',
        causeCode: 'policy',
        deniedBy: ['egress'],
      },
      ...{ packets: 1, last: new Date().toISOString() },
      ...more,
    }
    lines.push(line)
    return line
  }

  return {
    ...{ store, sources, lines, observation, usages, up, deny },
    endpointOf: (path: string) => ends.get(path)?.id ?? '',
    denyLookup: (from: string, name: string, more: Partial<Flow> = {}) =>
      deny(from, name, 0, { dst: '', protocol: 'dns', dnsNames: [name], ...more }),
    stop: (path: string) =>
      store.transact((draft) => {
        for (const kind of ['dockerName', 'endpoint', 'binding', 'port'] as const)
          draft.delete(kind, ends.get(path)?.id ?? '')
      }),
    /** Records what a service of the project `shop` has done. */
    observe(
      name: string,
      used: Partial<Record<'ingress' | 'egress' | 'lookups', readonly string[]>>,
    ) {
      const record = observation.service(name, 'shop')
      if (record === undefined) throw new RangeError('the observation is full')
      for (const text of used.egress ?? [])
        observation.addServer(record, parseEntry(text, 'egress'))
      for (const text of used.ingress ?? [])
        observation.addClient(record, parseEntry(text, 'ingress'), () => true)
      for (const lookup of used.lookups ?? []) observation.addLookup(record, lookup)
    },
    plan(request: Partial<PlanRequest> = {}): Plan {
      const around = () => ({ host: 'h1', hasOtherHosts: false, isWaiting: false })
      const coverage = { observations: [observation], missing: [], around }
      return makePlan(sources, { project: 'shop', ...request }, { lines, coverage, useOf })
    },
    overview(without: readonly string[] = []) {
      const services = new Services(sources)
      return makeOverview(services, lines, new Set(without), (service) => useOf(services, service))
    },
  }
}
