/** Prometheus metrics. Events are counted as they occur, and all other values are read at scrape time. */
import { Counter, exponentialBuckets, Gauge, Histogram, Registry } from 'prom-client'
import type { Denial } from '../../forwarder/observe/denials.ts'
import type { TrafficReport } from '../../forwarder/observe/report.ts'
import { displayName } from '../../names/names.ts'
import { policyOptionNames } from '../../names/option-names.ts'
import { listDirectionOf } from '../../policy/decision.ts'
import type { Scope } from '../../runtime/scope.ts'
import { escapeControls } from '../../text/escape.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Direction } from '../../topology/policy/entry.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { memberOfChain } from '../../trace/deny-reason.ts'
import type { DeniedLookup } from '../../traffic/denied-lookups.ts'
import {
  type Measured,
  type MetricsDependencies,
  measure,
  networkNameOf,
  type Sample,
} from './metric-samples.ts'

/** The maximum number of series of one metric. Further series are omitted. */
const seriesMax = 2_000
/** The number of DNS names per container that have their own series. A container can invent any number. */
const namesMax = 10

/** The denied packets of one series. Ids are resolved to names at scrape time. */
interface Tally {
  readonly network: string
  readonly endpoint: string
  readonly labels: Readonly<Record<string, string>>
  packets: number
}

/** The metrics registry of the agent. */
export class Metrics {
  readonly #scope: Scope
  readonly #dependencies: MetricsDependencies
  readonly #byGroup = new Map<string, Tally>()
  readonly #byContainer = new Map<string, Tally>()
  readonly #byLookup = new Map<string, Tally>()
  /** The DNS names that have their own series, by endpoint. */
  readonly #lookupNames = new Map<string, Set<string>>()
  readonly #registry = new Registry()
  /** The metrics that are reset for each scrape, by name. */
  readonly #measured = new Map<string, Counter | Gauge>()
  readonly #upcalls = new Histogram({
    name: 'midonet_upcall_duration_seconds',
    help: 'Time to process one batch of upcalls; at most 100 samples per second.',
    buckets: exponentialBuckets(0.000_025, 4, 8),
    registers: [this.#registry],
  })
  readonly #calls = new Histogram({
    name: 'midonet_docker_call_duration_seconds',
    help: 'Duration of driver requests from Docker.',
    labelNames: ['call', 'outcome'],
    buckets: exponentialBuckets(0.001, 5, 7),
    registers: [this.#registry],
  })

  constructor(scope: Scope, dependencies: MetricsDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
  }

  timeUpcalls(seconds: readonly number[]): void {
    for (const duration of seconds) this.#upcalls.observe(duration)
  }

  timeCall(call: string, outcome: 'ok' | 'error', seconds: number): void {
    this.#calls.observe({ call, outcome }, seconds)
  }

  /** Counts the packets that this host has denied. The stream also has those that another host will deny. */
  countDenied(report: TrafficReport): void {
    const byName = report.serverNames
      .filter(({ isByName }) => isByName)
      .map(({ from, src, dst, by = '', verdict, connections: packets }) => ({
        from,
        to: '',
        src,
        dst,
        by,
        isObserved: verdict === 'observed',
        packets,
      }))
    const denials = [...report.denials, ...byName]
    if (denials.length === 0) return
    const { store } = this.#dependencies
    this.#pruneDeleted(store)
    for (const denial of denials) {
      const { by, from, to, isObserved, packets } = denial
      const chain = store.get('rule', by)?.chain ?? ''
      const direction = listDirectionOf(by)
      const member = direction ? ownerOfList(store, denial, direction) : memberOfChain(store, chain)
      const { id = '', network = '' } =
        member ??
        (direction ? {} : (store.get('endpoint', to) ?? store.get('endpoint', from))) ??
        {}
      const group = direction
        ? policyOptionNames[direction]
        : (member?.securityGroups?.join() ?? store.get('chain', chain)?.name ?? '')
      const verdict = isObserved ? 'observed' : 'refused'
      add(this.#byGroup, { network, endpoint: '', labels: { group, verdict }, packets })
      if (id !== '') add(this.#byContainer, { network, endpoint: id, labels: { verdict }, packets })
    }
  }

  countLookups(lookups: readonly DeniedLookup[]): void {
    const { store } = this.#dependencies
    this.#pruneDeleted(store)
    for (const { endpoint, name: asked, isObserved, queries: packets, peer } of lookups) {
      const network = store.get('endpoint', endpoint)?.network
      if (network === undefined || peer !== undefined) continue
      const named = this.#lookupNames.get(endpoint) ?? new Set()
      this.#lookupNames.set(endpoint, named)
      if (named.size < namesMax && this.#byLookup.size < seriesMax / 2) named.add(asked)
      const name = named.has(asked) ? escapeControls(asked) : ''
      const labels = { name, verdict: isObserved ? 'observed' : 'refused' }
      add(this.#byLookup, { network, endpoint, labels, packets })
    }
  }

  /** Returns all metrics in the Prometheus text format, version 0.0.4. */
  async text(): Promise<string> {
    const all: readonly Measured[] = [
      ...(await measure(this.#scope, this.#dependencies)),
      [
        'refused_packets_total',
        'Packets denied on this host, by security group and network.',
        this.#samplesOf(this.#byGroup),
      ],
      [
        'container_refused_packets_total',
        'Packets denied on this host, by the container whose port denied them.',
        this.#samplesOf(this.#byContainer),
      ],
      [
        'container_refused_lookups_total',
        "DNS queries denied by a container's egress list. Only its first names have a label.",
        this.#samplesOf(this.#byLookup),
      ],
    ]
    for (const sample of all) this.#set(sample)
    return this.#registry.metrics()
  }

  /** Sets a metric. A metric without samples is omitted. */
  #set([name, help, value]: Measured): void {
    const samples: readonly Sample[] = typeof value === 'number' ? [[{}, value]] : (value ?? [])
    let metric = this.#measured.get(name)
    if (samples[0] === undefined) {
      if (this.#measured.delete(name)) this.#registry.removeSingleMetric(`midonet_${name}`)
      return
    }
    if (metric === undefined) {
      const labelNames = Object.keys(samples[0][0])
      const options = { name: `midonet_${name}`, help, labelNames, registers: [this.#registry] }
      metric = name.endsWith('_total') ? new Counter(options) : new Gauge(options)
      this.#measured.set(name, metric)
    }
    metric.reset()
    for (const [labels, amount] of samples.slice(0, seriesMax)) metric.inc(labels, amount)
  }

  #samplesOf(tallies: ReadonlyMap<string, Tally>): readonly Sample[] {
    const { store, names } = this.#dependencies
    if (tallies.size === 0) return []
    this.#pruneDeleted(store)
    return [...tallies.values()].map(({ network, endpoint, labels, packets }) => {
      const container = endpoint === '' ? {} : { container: displayName(endpoint, names) }
      return [{ ...container, network: networkNameOf(store, names, network), ...labels }, packets]
    })
  }

  #pruneDeleted(reader: Reader): void {
    for (const [key, { network }] of this.#byGroup)
      if (network !== '' && reader.get('network', network) === undefined) this.#byGroup.delete(key)
    for (const tallies of [this.#byContainer, this.#byLookup])
      for (const [key, { endpoint }] of tallies)
        if (reader.get('endpoint', endpoint) === undefined) tallies.delete(key)
    for (const endpoint of this.#lookupNames.keys())
      if (reader.get('endpoint', endpoint) === undefined) this.#lookupNames.delete(endpoint)
  }
}

/** Returns the container whose list has denied packets. Containers share chains, so the rule alone is not enough. */
function ownerOfList(
  reader: Reader,
  denial: Pick<Denial, 'from' | 'to' | 'src' | 'dst' | 'by' | 'isReply'>,
  direction: Direction,
): Endpoint | undefined {
  const isClient = (direction === 'egress') !== (denial.isReply === true)
  const port = isClient ? denial.from : denial.to
  const address = isClient ? denial.src : denial.dst
  const chain = reader.get('rule', denial.by)?.chain ?? ''
  const owners = referrers(reader, 'port', 'chain', chain).flatMap(
    ({ id }) => reader.get('endpoint', id) ?? [],
  )
  const found = owners.find(
    (owner) => owner.id === port || addressesOfEndpoint(owner).includes(address),
  )
  return found ?? (owners.length === 1 ? owners[0] : undefined)
}

function add(tallies: Map<string, Tally>, tally: Tally): void {
  const key = [tally.network, tally.endpoint, ...Object.values(tally.labels)].join('\n')
  const known = tallies.get(key)
  if (known !== undefined) known.packets += tally.packets
  else if (tallies.size < seriesMax) tallies.set(key, tally)
}
