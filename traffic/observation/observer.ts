/**
 * Observe mode: the recording of what this host's observed containers do, for `midonet policy suggest`.
 *
 *   stream.ts ─ sighting.ts ──────────┐
 *   DNS queries ──────────────────────┼─ observation.ts ─ observations.ts (files) ─ suggest.ts
 *   endpoints and their names ────────┘
 */

import { isWorkerDown } from '../../core/worker/down.ts'
import { listedServiceOf } from '../../driver/container/name-patterns.ts'
import { jobOfNetwork } from '../../names/job.ts'
import { limits as addressLimits } from '../../policy/dns/addresses.ts'
import type { JudgedQuery, Lookups } from '../../policy/dns/lookups.ts'
import { reversedAddress } from '../../policy/dns/reverse.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { Source } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
import type { Endpoint } from '../../topology/model.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../topology/policy/list.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import type { Gap, TrafficEvents } from '../connection.ts'
import { isListableName } from '../entries.ts'
import {
  entriesFor,
  isHiddenBy,
  isInternet,
  isVirtual,
  observedEndpoint,
  type Sighting,
  type SightingDependencies,
  sightingsOf,
  sightingsOfMulticast,
} from '../sighting.ts'
import type { Loss, Observation, ServiceRecord } from './observation.ts'
import { Observations } from './observations.ts'
import { type ReverseLookup, ReverseLookups } from './reverse-lookups.ts'
import type { ServiceSettings } from './settings.ts'

/** The limits of recording. */
export const limits = {
  /** The delay before new entries are written. */
  writeMs: 1_000,
  /** The interval at which the duration is recorded. */
  checkMs: 60_000,
  /** The time for which an event waits for the names of its containers. Docker reports none while it boots. */
  nameMs: 60_000,
  waiting: 4_096,
  /** The time for reading the datapath's backlog. Another host waits 7 s for the response. */
  backlogMs: 5_000,
  /** The time for which a stopping agent waits for the forwarder's last reports. */
  finishMs: 1_000,
} as const

/** The dependencies of the observer. */
export interface ObserverDependencies extends SightingDependencies {
  readonly folder: string
  readonly store: Store
  readonly lookups: Pick<Lookups, 'queries'>
  readonly stream: Source<TrafficEvents>
  /** Emits the forwarder's pending traffic on the stream, and returns whether that was all of it. */
  readonly readTraffic: (withinMs: number) => Promise<boolean>
  /** Returns whether a container with an egress list needs a DNS server even on an internal network. */
  readonly leaksQueries: () => boolean
  /** Returns the project of a network and its key there, if its labels name them. Never rejects. */
  readonly findProject: (network: string) => Promise<{ project: string; key: string } | undefined>
  /** Return the settings and the search domains of an endpoint's container. */
  readonly settingsOf: (endpoint: string) => ServiceSettings | undefined
  readonly searchOf: (endpoint: string) => readonly string[]
  /** Returns the Unix time in milliseconds. */
  readonly now?: () => number
}

/** An event of an observed endpoint. Without details, it only shows that the endpoint exists. */
interface Event {
  readonly endpoint: string
  readonly sighting?: Sighting
  readonly lookup?: string
  /** The address of a reverse lookup that needs an entry. */
  readonly reversed?: string
  readonly loss?: Loss
}

/** The observer of one host. */
export class Observer {
  readonly observations: Observations
  readonly #dependencies: ObserverDependencies
  readonly #now: () => number
  /** The observed endpoints in the store. */
  readonly #present = new Set<string>()
  readonly #waiting = new Map<string, { readonly event: Event; readonly endMs: number }>()
  readonly #reverse: ReverseLookups
  readonly #checkLoop: Loop
  readonly #saveLoop: Loop
  #hasNews = false
  #hasBacklog = false

  constructor(scope: Scope, dependencies: ObserverDependencies) {
    const { store, lookups, stream } = dependencies
    this.#dependencies = dependencies
    this.#now = dependencies.now ?? Date.now
    this.#reverse = new ReverseLookups(dependencies)
    this.observations = new Observations(scope, dependencies.folder)
    this.#checkLoop = scope.loop({
      name: 'policy-observe-check',
      firstMs: idle,
      pass: () => this.#check(),
    })
    this.#saveLoop = scope.loop({
      name: 'policy-observe-save',
      firstMs: idle,
      pass: () => this.#save(),
    })
    scope.watch({
      name: 'policy-observe-endpoints',
      source: store,
      handle: ({ changes }) => this.#follow(changes),
      resync: () => this.#findPresent(),
    })
    scope.watch({
      name: 'policy-observe-lookups',
      source: lookups.queries,
      handle: (query) => this.#addLookup(query),
      resync: () => this.#noteLoss(),
    })
    scope.watch({
      name: 'policy-observe-connections',
      source: stream,
      handle: (events) => this.#addTraffic(events),
      resync: () => this.#noteLoss(),
    })
    // The last read precedes the end of the worker, whose drain step is registered later.
    scope.onDrain(() =>
      orAfter(limits.finishMs, this.#check(), idle, scope.clock).catch((error) =>
        scope.warn(`cannot read the last observed connections: ${errorMessage(error)}`),
      ),
    )
    scope.onClose(() => this.#close())
    this.#findPresent()
  }

  /** Brings the observations up to date with the datapath. Rejects if the forwarding worker is not running. */
  async update(): Promise<void> {
    this.#hasBacklog = !(await this.#dependencies.readTraffic(limits.backlogMs))
    this.#addReversed(this.#reverse.take())
    this.#retry()
    this.#countTime()
    this.#hasNews = this.#present.size > 0 || this.#hasBacklog
    this.observations.save()
  }

  /** Returns whether events of a network may still be in the datapath, or wait for the names of containers. */
  isWaiting(network: string): boolean {
    if (this.#hasBacklog) return true
    return [...this.#waiting.values()].some(({ event }) =>
      [network, undefined].includes(this.#networkName(event.endpoint)),
    )
  }

  /** Discards the observation of a network, or a project's part of it. Observed containers start a new one. */
  reset(network: string, project?: string): void {
    this.#addReversed(this.#reverse.take())
    const observation = this.observations.get(network)
    const { selector } = this.#dependencies
    const isSelected = (id: string) =>
      project === undefined || selector.labelledServiceOf(id)?.project === project
    for (const [key, { event }] of this.#waiting)
      if (this.#networkName(event.endpoint) === network && isSelected(event.endpoint))
        this.#waiting.delete(key)
    if (project !== undefined) observation?.discard(project)
    if (project === undefined || observation?.services.size === 0) this.observations.delete(network)
    this.#addPresent()
    this.observations.save()
  }

  /** Records the current settings of the observed containers, which may have joined a network without any traffic. */
  refreshSettings(): void {
    this.#addPresent()
  }

  #close(): void {
    this.#addReversed(this.#reverse.take())
    for (const { event } of this.#waiting.values()) this.#record(event, true)
    this.#waiting.clear()
    this.#present.clear()
    this.#countTime()
    this.observations.save()
  }

  async #check(): Promise<number> {
    try {
      if (this.#hasNews) await this.update()
    } catch (error) {
      if (!isWorkerDown(error)) throw error
    }
    return this.#hasNews ? limits.checkMs : idle
  }

  #save(): number {
    this.#addReversed(this.#reverse.take(this.#now()))
    this.#retry()
    this.observations.save()
    return this.#waiting.size > 0 || !this.#reverse.isEmpty ? limits.writeMs : idle
  }

  #findPresent(): void {
    const { store, hostId } = this.#dependencies
    this.#present.clear()
    for (const { id } of referrers(store, 'endpoint', 'host', hostId))
      if (observedEndpoint(this.#dependencies, id) !== undefined) this.#present.add(id)
    this.#countTime()
    this.#addPresent()
  }

  /** A report that was not handled cannot be read again, so the running observations are incomplete. */
  #noteLoss(): void {
    this.#addGap({ port: '', of: 'sent', reason: 'agent-failed' })
  }

  #addTraffic({ connections, gaps, multicasts = [] }: TrafficEvents): void {
    for (const multicast of multicasts)
      for (const sighting of sightingsOfMulticast(this.#dependencies, multicast))
        this.#add({ endpoint: sighting.endpoint, sighting })
    for (const gap of gaps) this.#addGap(gap)
    for (const connection of connections) {
      const { client, server, hello } = connection
      if (server.address !== '')
        for (const sighting of sightingsOf(this.#dependencies, connection)) {
          if (!sighting.isUnaccepted) this.#reverse.notePeer(sighting, this.#now())
          this.#add({ endpoint: sighting.endpoint, sighting })
        }
      else if (hello !== undefined)
        this.#addGap({ port: client.port, of: 'sent', reason: 'overload' })
    }
  }

  #addGap(gap: Gap): void {
    // Observe mode denies nothing, and the sensor keeps recording while the worker restarts.
    if (gap.of === 'denials' || gap.reason === 'agent-down') return
    const loss = gap.reason === 'no-sensor' ? gap.reason : 'overload'
    for (const endpoint of new Set([...this.#present, gap.port]))
      if (
        observedEndpoint(this.#dependencies, endpoint) &&
        isHiddenBy(this.#dependencies, gap, endpoint)
      )
        this.#add({ endpoint, loss })
  }

  #follow(changes: readonly Change[]): void {
    let isChanged = false
    for (const { kind, id, value } of changes) {
      if (kind !== 'endpoint') continue
      const isObserved =
        value !== undefined && observedEndpoint(this.#dependencies, id) !== undefined
      if (!isObserved) isChanged = this.#present.delete(id) || isChanged
      // Docker deletes an endpoint that could not join, and never names it.
      else if (value.sandbox !== undefined || value.cni !== undefined) {
        this.#present.add(id)
        this.#add({ endpoint: id })
      }
    }
    if (changes.some(({ kind }) => kind === 'dockerName')) this.#retry()
    if (!isChanged) return
    this.#countTime()
    this.#saveLoop.within(limits.writeMs)
  }

  #addPresent(): void {
    for (const endpoint of this.#present) this.#add({ endpoint })
  }

  #addLookup({ endpoint, name, isIncidental }: JudgedQuery): void {
    if (!this.#present.has(endpoint)) return
    const address = isIncidental === true ? reversedAddress(name) : undefined
    if (isIncidental !== true) this.#add({ endpoint, lookup: name })
    if (address === undefined) return
    this.#addReversed(this.#reverse.add({ endpoint, address, atMs: this.#now() }))
    this.#saveLoop.within(limits.writeMs)
  }

  #addReversed(lookups: readonly ReverseLookup[]): void {
    for (const { endpoint, address } of lookups) this.#add({ endpoint, reversed: address })
  }

  #add(event: Event): void {
    this.#hasNews = true
    this.#checkLoop.within(limits.checkMs)
    this.#saveLoop.within(limits.writeMs)
    if (this.#record(event, this.#waiting.size >= limits.waiting)) return
    const key = JSON.stringify(event)
    if (!this.#waiting.has(key))
      this.#waiting.set(key, { event, endMs: this.#now() + limits.nameMs })
  }

  #retry(): void {
    const nowMs = this.#now()
    for (const [key, { event, endMs }] of this.#waiting)
      if (this.#record(event, endMs <= nowMs)) this.#waiting.delete(key)
  }

  /** Returns false if the event must wait for names. With `isLast`, it is recorded as far as possible. */
  #record({ endpoint: id, sighting, lookup, reversed, loss }: Event, isLast: boolean): boolean {
    const dependencies = this.#dependencies
    const endpoint = dependencies.recent.endpoint(id)
    if (endpoint === undefined) return true
    if (!isLast && [id, sighting?.other].some((endpoint) => this.#awaitsNames(endpoint)))
      return false
    const observation = this.#observationOf(endpoint)
    const service = observation && this.#serviceOf(observation, endpoint)
    if (observation === undefined) return true
    if (loss !== undefined) observation.lose(loss)
    if (service === undefined) {
      const isUnnamed = dependencies.recent.names(id).length === 0
      if (isUnnamed && (sighting ?? lookup) !== undefined) observation.lose('unnamed')
      return true
    }
    if (lookup !== undefined) observation.addLookup(service, lookup, dependencies.searchOf(id))
    if (reversed !== undefined)
      observation.addReversed(service, reversed, isVirtual(dependencies, reversed))
    if (sighting !== undefined) this.#recordSighting(observation, service, sighting)
    return true
  }

  #recordSighting(observation: Observation, service: ServiceRecord, sighting: Sighting): void {
    const dependencies = this.#dependencies
    const { endpoint, direction, address, multicast } = sighting
    for (const entry of entriesFor(dependencies, sighting))
      if (sighting.isUnaccepted) observation.addUnaccepted(service, direction, entry)
      else if (direction === 'ingress')
        observation.addClient(service, entry, (client) => isInternet(dependencies, client))
      else if (multicast) observation.addGroup(service, entry, multicast === 'link-local')
      else observation.addServer(service, entry, sighting.isSilent)
    if (sighting.serverName || sighting.isUnaccepted) return
    const names = direction === 'egress' ? dependencies.recent.dnsNames(endpoint, address) : []
    if (!names.every(isListableName)) observation.mark(service, 'unlisted-name')
    if (names.length >= addressLimits.namesPerAddress) observation.mark(service, 'shared-address')
  }

  /** A CNI runtime passes its names at once. A Docker container has its short id as soon as its aliases are known. */
  #awaitsNames(id: string | undefined): boolean {
    const { recent } = this.#dependencies
    const endpoint = recent.endpoint(id ?? '')
    if (endpoint === undefined || endpoint.cni !== undefined) return false
    return recent.names(endpoint.id).length < 2 || this.#networkName(endpoint.id) === undefined
  }

  #networkName(endpoint: string): string | undefined {
    const { recent } = this.#dependencies
    return recent.names(recent.endpoint(endpoint)?.network ?? '')[0]
  }

  #observationOf(endpoint: Endpoint): Observation | undefined {
    const name = this.#networkName(endpoint.id)
    // A job has its report, and its network would displace the observations of lasting ones.
    if (jobOfNetwork(name ?? '') !== undefined) return undefined
    const nowMs = this.#now()
    const network = this.#dependencies.recent.network(endpoint.network)
    const observation = name === undefined ? undefined : this.observations.open(name, nowMs)
    if (observation === undefined || network === undefined || observation.isRunning)
      return observation
    const proxy = network.subnets.length > 0 ? dnsProxyAddress : dnsProxyAddress6
    observation.dns = network.internal && !this.#dependencies.leaksQueries() ? undefined : proxy
    if (!this.#present.has(endpoint.id)) return observation
    void this.#dependencies.findProject(network.id).then((found) => {
      if (found !== undefined)
        Object.assign(observation, {
          project: found.project,
          networkKey: found.key,
          isChanged: true,
        })
    })
    return Object.assign(observation, { isRunning: true, isChanged: true, lastMs: nowMs })
  }

  #serviceOf(observation: Observation, { id, cni }: Endpoint): ServiceRecord | undefined {
    const stored = this.#dependencies.recent.names(id)
    const names = stored.length === 0 && cni !== undefined ? [cni.container] : stored
    if (names.length === 0) return undefined
    const { network } = observation
    const labelled = this.#dependencies.selector.labelledServiceOf(id)
    // The Compose file has the name of the label, even if the container lacks that alias.
    const { name, project } = labelled ?? listedServiceOf(names, network, undefined)
    // A network without labels shows its project only in its name.
    if (observation.project === undefined && project && network.startsWith(`${project}_`))
      Object.assign(observation, { project, networkKey: network.slice(project.length + 1) })
    const known = observation.services.size
    const service = observation.service(name, project)
    if (service === undefined) return undefined
    // Some versions of Compose start a service before they have created its siblings.
    if (observation.services.size > known)
      observation.forgetLookupsOf(service, this.#dependencies.searchOf(id))
    observation.configure(service, this.#dependencies.settingsOf(id))
    return service
  }

  /** Adds the time since the last call to the running observations, and ends those without containers. */
  #countTime(): void {
    const nowMs = this.#now()
    const networks = new Set([...this.#present].map((id) => this.#networkName(id)))
    for (const observation of this.observations.list().filter(({ isRunning }) => isRunning)) {
      observation.observedMs += Math.max(0, nowMs - observation.lastMs)
      Object.assign(observation, {
        lastMs: nowMs,
        isRunning: networks.has(observation.network),
        isChanged: true,
      })
    }
  }
}
