/** A host in observe mode, with a store, an observer and the handlers of `midonet policy`. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import type { Tuple } from '../../forwarder/observe/one-way.ts'
import type { RoundTrip } from '../../forwarder/observe/round-trip.ts'
import { lookUpNames } from '../../names/names.ts'
import type { JudgedQuery, ResolvedName } from '../../policy/dns/lookups.ts'
import { RecentContainers } from '../../policy/recent.ts'
import { listPolicies } from '../../policy/show.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { Scope } from '../../runtime/scope.ts'
import { HostQueries } from '../../topology/host-queries.ts'
import type { Endpoint } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { observationHandlers } from '../../traffic/observation/handlers.ts'
import type { Observation } from '../../traffic/observation/observation.ts'
import { Observer } from '../../traffic/observation/observer.ts'
import type { ServiceSettings } from '../../traffic/observation/settings.ts'
import { listPlanner } from '../../traffic/plan/suggested.ts'
import { TrafficStream } from '../../traffic/stream.ts'
import { selectorOf } from '../driver/selector.ts'
import { scopeOf } from '../runtime/scope.ts'
import { serviceSourcesOf } from './planned-host.ts'
import { Reports } from './reports.ts'

export const shortId = '0123456789ab'

export function temporaryFolder(t: ExecutionContext): string {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-observations-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  return folder
}

/** The container with id `N` has the address 10.1.0.N. */
export function putContainer(draft: Draft, id: string, more: Partial<Endpoint> = {}): void {
  const { host = 'h1' } = more
  draft.put('port', { id, kind: 'bridge', bridge: 'n', adminUp: true })
  draft.put('binding', { id, host, interface: `mn${id}` })
  draft.put('endpoint', {
    id,
    network: 'n',
    host,
    mac: `02:00:00:00:00:0${id}`,
    address: `10.1.0.${id}/24`,
    publications: [],
    sandbox: `/run/${id}`,
    policy: { observes: true },
    ...more,
  })
}

export function putNames(draft: Draft, id: string, service: string): void {
  draft.put('dockerName', { id, host: 'h1', names: [`shop-${service}-${id}`, service, shortId] })
}

/** A host with the observed services app (2) and db (3). */
export async function hostOf(t: ExecutionContext) {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('host', { id: 'h1', name: 'h1' })
    draft.put('bridge', { id: 'n', adminUp: true })
    draft.put('network', {
      id: 'n',
      bridge: 'n',
      internal: false,
      ownsBridge: true,
      gatewayMode: 'virtual',
      mtu: 1500,
      options: {},
      subnets6: [],
      subnets: [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1/24' }],
    })
    draft.put('dockerName', { id: 'n', host: 'h1', names: ['shop_default'] })
    for (const [id, service] of Object.entries({ 2: 'app', 3: 'db' })) {
      putContainer(draft, id)
      putNames(draft, id, service)
    }
  })
  const state = { nowMs: 0, nextId: 0, leaksQueries: false, hasBacklog: false }
  const settings = new Map<string, ServiceSettings | undefined>()
  const resolved: ResolvedName[] = []
  const lookups = {
    resolvedBy: (id: string) => (id === '2' ? resolved : []),
    expiredNamesOf: () => [],
    namesOf: (id: string, at: string) =>
      lookups.resolvedBy(id).flatMap(({ name, address }) => (address === at ? name : [])),
    queries: new Emitter<JudgedQuery>(),
  }
  const recent = new RecentContainers(store, lookups)
  store.watch(({ changes }) => recent.apply(changes))
  const parts = { hostId: 'h1', lookups, hostAddresses: () => ['44.9.0.1/24'] }
  const readTraffic = async () => !state.hasBacklog
  const reports = new Reports()
  const root = scopeOf(t)
  const folder = temporaryFolder(t)
  t.teardown(() => root.close())
  const names = lookUpNames(
    (id) => recent.names(id)[0],
    () => [],
  )
  const now = () => state.nowMs
  const start = () => {
    const scope = new Scope(root)
    const observer = new Observer(scope, {
      ...parts,
      store,
      recent,
      selector: selectorOf(store, names),
      settingsOf: (id) => settings.get(id),
      searchOf: () => ['corp.example'],
      findProject: async () => undefined,
      readTraffic,
      leaksQueries: () => state.leaksQueries,
      now,
      stream: new TrafficStream(scope, reports, recent),
      folder,
    })
    const sources = {
      ...parts,
      reader: store,
      observer,
      names,
      selector: selectorOf(store, names),
      queries: new HostQueries(scope, store, parts.hostId),
      refreshNames: async () => {},
      readPlanner: async () => (observations: readonly Observation[]) =>
        listPlanner(serviceSourcesOf(store, names), observations, []),
      containers: () => [],
      exposures: new Map(),
      closuresOf: () => [],
      isOwnNetwork: () => false,
    }
    const show = async (name: string | undefined) => listPolicies(sources, name)
    return { scope, api: { ...observationHandlers(sources), show } }
  }
  let running = start()
  const suggest = () => running.api.suggest('shop_default')
  /** Reports a connection, and returns a function that reports more of its packets. */
  const send = (from: string, sent: Tuple, end: Partial<RoundTrip>, ...steps: string[]) => {
    // The observer reads only the codes of a trace.
    const trip = { there: { typedSteps: steps.map((code) => ({ code })) }, ...end } as RoundTrip
    const packets = { id: state.nextId++, connections: 1, packets: 1, firstMs: 0, lastMs: 0 }
    reports.send({ forwarded: [{ ...packets, route: { from, sent, trip } }] })
    return () => reports.send({ forwarded: [packets] })
  }
  return {
    store,
    state,
    settings,
    naming: { ...parts, recent, selector: selectorOf(store, names) },
    resolved,
    folder,
    root,
    suggest,
    send,
    reports,
    get api() {
      return running.api
    },
    service: async (name: string) =>
      (await suggest()).services.find((service) => service.name === name),
    async restart(meanwhile = () => {}) {
      await running.scope.close()
      meanwhile()
      running = start()
    },
    lookUp(name: string, address?: string, more: Partial<JudgedQuery> = {}) {
      lookups.queries.emit({ endpoint: '2', name, verdict: 'allowed', ...more })
      if (address !== undefined) resolved.push({ name, address, expiresMs: 0 })
    },
    /** Reports a connection between container ids or addresses. `more` applies to the received packet. */
    connect(from: string, to: string, dstPort: number, more: Partial<Tuple> = {}) {
      const addressOf = (container: string) =>
        container.length === 1 ? `10.1.0.${container}` : container
      const sent = { protocol: 6, src: addressOf(from), dst: addressOf(to), srcPort: 9, dstPort }
      const received = { ...sent, ...more }
      return send(from, { ...sent, protocol: received.protocol }, { receiver: to, received })
    },
  }
}
