/**
 * The recording of what this host's containers with a policy reach and are denied. Each report is added to its run as
 * it arrives, and each run has its own limits, so no container can displace the traffic of another. A job of
 * `midonet run` and its services share one run.
 *
 *   stream.ts ─ line.ts ─┬─ run.ts ─ runs.ts (files)
 *   DNS queries ─────────┘
 */

import type { ReportLine, RunReport } from '../../api/report.ts'
import { isWorkerDown } from '../../core/worker/down.ts'
import type { Container } from '../../driver/container/record.ts'
import { jobAlias, jobOfNetwork } from '../../names/job.ts'
import type { JudgedQuery } from '../../policy/dns/lookups.ts'
import { reversedAddress } from '../../policy/dns/reverse.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, type Source } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
import type { Endpoint } from '../../topology/model.ts'
import { hasLists, referencesIn } from '../../topology/policy/list.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Store } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import type { Connection, Gap, TrafficEvents } from '../connection.ts'
import type { DeniedLookup } from '../denied-lookups.ts'
import { observedEndpoint, type SightingDependencies } from '../sighting.ts'
import { causeOfConnection, causeOfLookup } from './cause.ts'
import { lineOf } from './line.ts'
import { type Loss, Run } from './run.ts'
import { Runs } from './runs.ts'

/** The delays of the recorder. */
export const limits = {
  /** The delays before a new line and a changed count are written. Counts change all the time. */
  lineMs: 1_000,
  countMs: 60_000,
  /** The time for which a stopping agent waits for the forwarder's last reports. */
  finishMs: 1_000,
  retryMs: 1_000,
} as const

/** The dependencies of the recorder. */
export interface RecorderDependencies extends SightingDependencies {
  readonly folder: string
  readonly store: Store
  readonly stream: Source<TrafficEvents>
  readonly queries: Source<JudgedQuery>
  readonly deniedLookups: Source<DeniedLookup>
  /** Emits the pending traffic of some endpoints on the sources above. @throws ForwardingError */
  readonly read: (endpoints: readonly string[]) => Promise<void>
  /** Returns what the runtime has reported about the container of an endpoint. */
  readonly nameOf: (endpoint: string) => string | undefined
  readonly containerOf: (
    endpoint: string,
  ) => Pick<Container, 'id' | 'service' | 'jobService'> | undefined
  readonly searchOf: (endpoint: string) => readonly string[]
  /** Emits when those may have changed. */
  readonly offerFor: (endpoint: string, line: ReportLine) => ReportLine['offer']
  readonly nameUpdates: Source<unknown>
}

/** A run whose traffic may still arrive. */
interface OpenRun {
  /** The endpoints that the container has now, and all whose traffic has not been read to its end. */
  readonly present: Set<string>
  readonly unread: Set<string>
}

/** The recorder of one host. */
export class Recorder {
  readonly runs: Runs
  readonly jobDenials = new Emitter<{ readonly job: string; readonly line: ReportLine }>()
  readonly #scope: Scope
  readonly #dependencies: RecorderDependencies
  readonly #open = new Map<Run, OpenRun>()
  readonly #byEndpoint = new Map<string, Run>()
  readonly #endLoop: Loop

  constructor(scope: Scope, dependencies: RecorderDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
    this.runs = new Runs(scope, dependencies.folder)
    this.#endLoop = scope.loop({
      name: 'policy-report-ends',
      firstMs: idle,
      pass: () => this.#finish(),
    })
    scope.watch({
      name: 'policy-report-endpoints',
      source: dependencies.store,
      handle: ({ changes }) => {
        for (const { kind, id, value } of changes) if (kind === 'endpoint') this.#follow(id, value)
      },
      resync: () => this.#findPresent('agent-failed'),
    })
    scope.loop({
      name: 'policy-report-names',
      triggers: [onEvent(dependencies.nameUpdates)],
      pass: () => this.#nameAll(),
    })
    this.#watchTraffic()
    // The last read precedes the end of the worker, whose drain step is registered later.
    scope.onDrain(() =>
      orAfter(limits.finishMs, this.#drain(), undefined, scope.clock).catch((error) =>
        scope.warn(`cannot read the last connections for the reports: ${errorMessage(error)}`),
      ),
    )
    this.#findPresent('agent-down')
  }

  /** Returns the report of a run, including the traffic that is still pending. @throws ForwardingError */
  async report(run: Run): Promise<RunReport> {
    const open = this.#open.get(run)
    if (open !== undefined) await this.#dependencies.read([...open.unread])
    return run.report()
  }

  #watchTraffic(): void {
    const dependencies = this.#dependencies
    // A report that was not handled cannot be read again.
    const resync = () => {
      for (const run of this.#open.keys()) this.#lose(run, 'agent-failed')
    }
    const watch = <Report>(
      name: string,
      source: Source<Report>,
      handle: (report: Report) => void,
    ) => this.#scope.watch({ name: `policy-report-${name}`, source, handle, resync })
    watch('connections', dependencies.stream, ({ connections, gaps }) => {
      for (const connection of connections) this.#addConnection(connection)
      for (const gap of gaps) this.#addGap(gap)
    })
    watch('queries', dependencies.queries, ({ endpoint, name, verdict, isIncidental, sibling }) => {
      // The entry of a name that confirms a reverse lookup keeps both lookups working.
      const needsEntry =
        isIncidental !== true ||
        ((sibling ?? reversedAddress(name)) === undefined &&
          observedEndpoint(dependencies, endpoint))
      if (verdict === 'allowed' && needsEntry)
        this.#add(endpoint, () => lookupLine(verdict, name || '.', 1))
    })
    watch('lookups', dependencies.deniedLookups, ({ endpoint, name, isObserved, queries }) =>
      this.#add(
        endpoint,
        () => lookupLine(isObserved ? 'observed' : 'denied', name, queries),
        () => causeOfLookup(dependencies.recent, endpoint, name),
      ),
    )
  }

  #addConnection(connection: Connection): void {
    const { client, server, port, hello, unattributed, connections } = connection
    const run = this.#byEndpoint.get(client.port)
    if (run === undefined) return
    const key = `${client.port} ${server.address} ${port}`
    if (unattributed === undefined) {
      if (hello !== undefined) run.addHellos(key, connections)
      this.#add(
        client.port,
        () => this.#lineOf(run, connection),
        () => causeOfConnection(this.#dependencies.recent, connection),
      )
      return
    }
    const line = this.#lineOf(run, connection)
    if (line === undefined) return
    run.addOpened(key, this.#withService(run, client.port, line))
    this.runs.save(run, limits.countMs)
  }

  #withService(run: Run, endpoint: string, line: ReportLine): ReportLine {
    const service = isOfJob(run) && this.#dependencies.containerOf(endpoint)?.jobService
    return { ...line, ...(service && { service }) }
  }

  /** The traffic between the containers of a job has the names of its services, and needs no entry. */
  #lineOf(run: Run, connection: Connection): ReportLine | undefined {
    const { recent, containerOf } = this.#dependencies
    const { port } = connection.server
    const line = lineOf(this.#dependencies, connection)
    if (line === undefined || !isOfJob(run) || recent.endpoint(port)?.network !== run.network)
      return line
    const name = containerOf(port)?.jobService ?? jobAlias
    return { ...line, destination: line.destination.replace(/^[^:/ ]+/, () => name), entries: [] }
  }

  #add(
    endpoint: string,
    describe: () => ReportLine | undefined,
    explain?: () => string | undefined,
  ): void {
    const run = this.#byEndpoint.get(endpoint)
    const described = run && describe()
    if (run === undefined || described === undefined) return
    const job = jobOfNetwork(run.key)
    const line = this.#withService(run, endpoint, described)
    const isNew = run.add(line)
    this.runs.save(run, isNew ? limits.lineMs : limits.countMs)
    if (!isNew || line.verdict !== 'denied') return
    // The search reads the whole list, so a flood must not repeat it.
    const cause = explain?.()
    if (cause !== undefined) run.add({ ...line, count: 0, cause })
    if (job === undefined) return
    const offer = this.#dependencies.offerFor(endpoint, line)
    this.jobDenials.emit({
      job,
      line: { ...line, ...(cause && { cause }), ...(offer && { offer }) },
    })
  }

  #addGap({ port, of, reason }: Gap): void {
    // A report has only the connections that its container opens.
    if (of === 'received') return
    const runs = port === '' ? this.#open.keys() : [this.#byEndpoint.get(port)]
    for (const run of runs) if (run !== undefined) this.#lose(run, reason)
  }

  #lose(run: Run, loss: Loss): void {
    if (run.losses.has(loss)) return
    run.losses.add(loss)
    this.runs.save(run, limits.lineMs)
  }

  /** Follows the endpoints in the store, whose traffic so far may have been missed. */
  #findPresent(loss: Loss): void {
    const { store, hostId } = this.#dependencies
    const local = referrers(store, 'endpoint', 'host', hostId).map(({ id }) => id)
    for (const id of new Set([...this.#byEndpoint.keys(), ...local]))
      this.#follow(id, store.get('endpoint', id))
    for (const run of this.#open.keys()) this.#lose(run, loss)
  }

  #follow(id: string, endpoint: Endpoint | undefined): void {
    const key = endpoint?.host === this.#dependencies.hostId ? keyOf(endpoint) : undefined
    const before = this.#byEndpoint.get(id)
    if (before !== undefined && before.key !== key) this.#leave(before, id)
    if (endpoint === undefined || key === undefined) return
    const run = this.runs.get(key) ?? new Run(key, endpoint.network, Date.now())
    const open = this.#open.get(run) ?? {
      present: new Set<string>(),
      unread: new Set<string>(),
    }
    if (open.present.has(id)) return
    open.present.add(id)
    open.unread.add(id)
    // A container that returns to a network continues its run.
    run.endedMs = undefined
    run.isFinal = false
    this.#open.set(run, open)
    this.#byEndpoint.set(id, run)
    run.container ||= endpoint.cni?.container ?? ''
    this.#name(run, id)
    this.runs.save(run, limits.lineMs)
  }

  #leave(run: Run, endpoint: string): void {
    const open = this.#open.get(run)
    if (open?.present.delete(endpoint) !== true) return
    this.#name(run, endpoint)
    if (open.present.size === 0) run.endedMs = Date.now()
    // Docker may name a short-lived container only after its end.
    this.#endLoop.within(limits.lineMs)
  }

  #nameAll(): void {
    for (const [endpoint, run] of this.#byEndpoint) this.#name(run, endpoint)
  }

  #name(run: Run, endpoint: string): void {
    const { nameOf, containerOf, searchOf } = this.#dependencies
    const name = nameOf(endpoint) ?? run.name
    const record = containerOf(endpoint)
    const isOwn = record && !record.jobService && ['', record.id].includes(run.container)
    if (isOfJob(run) && !isOwn) return
    const container = run.container || (record?.id ?? '')
    run.search = [...new Set([...run.search, ...searchOf(endpoint)])]
    if (name === run.name && container === run.container) return
    Object.assign(run, { name, container, service: record?.service ?? run.service })
    this.runs.save(run, limits.lineMs)
  }

  /** Reads the last traffic of the endpoints that have left, and closes the runs that have no others. */
  async #finish(): Promise<number> {
    const left = [...this.#open].flatMap(([run, open]) =>
      [...open.unread].filter((id) => !open.present.has(id)).map((id) => ({ run, open, id })),
    )
    if (left.length === 0) return idle
    try {
      await this.#dependencies.read(left.map(({ id }) => id))
    } catch (error) {
      if (!isWorkerDown(error)) throw error
      return limits.retryMs
    }
    for (const { run, open, id } of left) {
      if (open.present.has(id)) continue
      this.#name(run, id)
      open.unread.delete(id)
      if (this.#byEndpoint.get(id) === run) this.#byEndpoint.delete(id)
      run.isFinal = open.unread.size === 0
      if (run.isFinal) this.#open.delete(run)
      this.runs.save(run, 0)
    }
    this.runs.prune()
    return idle
  }

  async #drain(): Promise<void> {
    await this.#finish()
    if (this.#byEndpoint.size > 0) await this.#dependencies.read([...this.#byEndpoint.keys()])
  }
}

/** Identifies the run of an endpoint that has a policy and a container. A CNI runtime may reuse a namespace's path. */
function keyOf({ policy, writtenPolicy, sandbox, cni }: Endpoint): string | undefined {
  if (policy?.observes !== true && !hasLists(policy)) return undefined
  const job = referencesIn(writtenPolicy?.egress).find(jobOfNetwork)
  if (job !== undefined && sandbox !== undefined) return job
  return cni === undefined ? sandbox : `${cni.container} ${sandbox ?? ''}`
}

function isOfJob({ key }: Run): boolean {
  return jobOfNetwork(key) !== undefined
}

function lookupLine(
  verdict: ReportLine['verdict'],
  destination: string,
  count: number,
): ReportLine {
  return { verdict, destination, count, unit: 'lookups', entries: [] }
}
