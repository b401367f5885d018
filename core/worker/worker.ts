/**
 * The forwarding worker thread. It waits for upcalls, simulates each packet, installs flows and executes
 * actions. All of its code is synchronous, and it reads messages from the main thread between rounds.
 */

import { randomBytes } from 'node:crypto'
import { writeSync } from 'node:fs'
import { performance } from 'node:perf_hooks'
import { format } from 'node:util'
import { type MessagePort, parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import createDebug from 'debug'
import type { DpctlCommand } from '../../api/dpctl-command.ts'
import type { Datapath } from '../../datapath/datapath.ts'
import { DatapathError } from '../../datapath/datapath.ts'
import { LinkError } from '../../datapath/link.ts'
import { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { routeProtocol } from '../../datapath/linux/rtnetlink.ts'
import { SystemCallError } from '../../datapath/linux/syscall.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import type { MemberHealth } from '../../forwarder/health.ts'
import { acceptsQuery, type UpstreamQuery } from '../../forwarder/observe/dns-query.ts'
import type { TrafficReport } from '../../forwarder/observe/report.ts'
import type { RoundTripSettings } from '../../forwarder/observe/round-trip.ts'
import { TraceError } from '../../forwarder/observe/trace.ts'
import type { SharedUpdate } from '../../forwarder/sharing.ts'
import type { ForwarderStatus, TraceRequestStatus } from '../../forwarder/status.ts'
import type { TunnelDevices } from '../../forwarder/tunnels.ts'
import { TextError } from '../../packet/text-value.ts'
import { collectGarbage } from '../../runtime/garbage.ts'
import { violatedInvariants } from '../../runtime/invariant.ts'
import type { OwnServers } from '../../simulator/compile/dns-client.ts'
import type { ResolvedAddress } from '../../simulator/compile/port-policy.ts'
import type { ChangeBatch } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import type { Timers } from '../timers.ts'
import { AppliedMark } from './applied-mark.ts'
import { connectedAddresses } from './conntrack.ts'
import { DpctlError, runDpctl } from './dpctl.ts'
import { Inbox } from './inbox.ts'
import { type DatapathSettings, type OpenedDatapath, openDatapath } from './open-datapath.ts'
import { type DnsState, membersOf, type Releasable } from './resolved.ts'
import { readStateFile, StateFile } from './state-file.ts'
import { TrafficReports, wallTimeOf } from './traffic-reports.ts'
import { tunnelDevices } from './tunnel.ts'
import { UpcallTimer } from './upcall-timer.ts'
import { VerifiedFile, verifiedFileOf } from './verified-file.ts'

/** The settings of the worker. */
export interface WorkerSettings extends DatapathSettings {
  readonly hostId: string
  readonly flowLimit: number
  readonly portConnectionLimit: number
  /** The path of the flow state file. */
  readonly stateFile: string
  /** True if the host must use no tunnel zone but the encrypted one. */
  readonly isEncryptedOnly?: boolean
  readonly timers: Timers
}

/** The `workerData` of the thread. */
export interface WorkerData extends WorkerSettings {
  /** The memory of an `AppliedMark`. */
  readonly mark: SharedArrayBuffer
}

/** A message from the main thread. The first message is the only `snapshot`. */
export type WorkerRequest =
  | {
      readonly kind: 'snapshot'
      readonly batch: ChangeBatch
      readonly dns: DnsState
    }
  | { readonly kind: 'batch'; readonly batch: ChangeBatch }
  | { readonly kind: 'newLink' }
  | {
      readonly kind: 'call'
      readonly id: number
      readonly method: keyof WorkerMethods
      readonly args: readonly unknown[]
    }
  | { readonly kind: 'close' }

/** The active trace requests and the traces of one of them. `GET /traces/ID` returns these fields. */
export interface RecordedTraces {
  readonly requests: readonly TraceRequestStatus[]
  readonly stories: readonly {
    readonly number: number
    readonly time: string
    readonly text: string
  }[]
}

/** A message to the main thread. Writing 8 bytes to `wakeFd` interrupts the worker's wait for upcalls. */
export type WorkerMessage =
  | { readonly kind: 'repair'; readonly what: string }
  | {
      readonly kind: 'ready'
      readonly wakeFd: number
      readonly datapath: string
      readonly why: string
      readonly features: readonly string[]
    }
  /** The awaited revision has been applied. See `AppliedMark`. */
  | { readonly kind: 'applied' }
  /** The worker handles no further packet. */
  | { readonly kind: 'closing' }
  | { readonly kind: 'health'; readonly value: MemberHealth }
  | { readonly kind: 'learned'; readonly updates: readonly SharedUpdate[] }
  | { readonly kind: 'traffic'; readonly report: TrafficReport }
  | { readonly kind: 'timed'; readonly seconds: readonly number[] }
  | { readonly kind: 'result'; readonly id: number; readonly value: unknown }
  /** `isInvalid` is set if the arguments of the call are at fault. */
  | {
      readonly kind: 'error'
      readonly id: number
      readonly message: string
      readonly isInvalid: boolean
    }

/** The methods that the main thread can call. Arguments and results are copied between the threads. */
export type WorkerMethods = ReturnType<typeof createMethods>

/** The files that pass connections to the next worker. */
interface Files {
  readonly state: StateFile
  readonly verified: VerifiedFile
}

function createMethods(
  forwarder: Forwarder,
  datapath: Datapath,
  files: Files,
  reports: TrafficReports,
) {
  return {
    dependence: (port: string) => forwarder.preparation.dependenceOf(port),
    status(): ForwarderStatus {
      const status = forwarder.status()
      files.state.retry(performance.now())
      const reason = files.state.failure ?? files.verified.failure
      const problems = [...status.problems, ...violatedInvariants()]
      if (reason !== undefined) problems.push({ code: 'flow-state-unsaved', reason })
      return { ...status, problems }
    },
    traffic: (ports?: readonly string[]) => reports.read(ports),
    openResolved: (addresses: readonly ResolvedAddress[]) => forwarder.setResolved(addresses, true),
    closeResolved: (addresses: readonly ResolvedAddress[]) =>
      forwarder.setResolved(addresses, false),
    /** Removes the addresses that have no open connection and no packet within `idleMs`, and returns which. */
    releaseResolved(addresses: readonly Releasable[], idleMs: number): readonly boolean[] {
      const ports = new Set(addresses.map(({ port }) => port))
      const peers = connectedAddresses(datapath, forwarder.topology, ports)
      const isIdle = addresses.map(
        ({ port, address }) =>
          peers.get(port)?.has(address) !== true &&
          !forwarder.resolvedUse.isUsed(port, address, idleMs),
      )
      forwarder.setResolved(addresses.filter((_, at) => isIdle[at]).flatMap(membersOf), false)
      return isIdle
    },
    setDnsServers: (servers: OwnServers) => forwarder.setDnsServers(servers),
    /** Returns for each port and address whether they have an open connection, and the time of the search. */
    areConnected(pairs: readonly Pick<Releasable, 'port' | 'address'>[]) {
      const begunMs = performance.now()
      const ports = new Set(pairs.map(({ port }) => port))
      const peers = connectedAddresses(datapath, forwarder.topology, ports)
      const found = pairs.map(({ port, address }) => peers.get(port)?.has(address) === true)
      return { found, spentMs: performance.now() - begunMs }
    },
    acceptsQueries: (port: string, queries: readonly UpstreamQuery[]) =>
      queries.map((query) => acceptsQuery(forwarder.topology, port, query)),
    collectGarbage,
    probePaths: () => forwarder.probePaths(),
    trace: (port: string, packet: string) => forwarder.trace(port, packet),
    traceRoundTrip: (port: string, packet: string, options?: RoundTripSettings) =>
      forwarder.traceRoundTrip(port, packet, options),
    recordedTraces: (id?: string): RecordedTraces => ({
      requests: forwarder.topology.traces.open.map(({ id, left }) => ({ id, left })),
      stories: forwarder.topology.traces.recorded.of(id ?? '').map(({ number, atMs, text }) => ({
        number,
        time: new Date(wallTimeOf(atMs)).toISOString(),
        text,
      })),
    }),
    dpctl: (command: DpctlCommand, words: readonly string[]) =>
      runDpctl(
        { datapath, topology: forwarder.topology, nowMs: performance.now() },
        command,
        words,
      ),
  }
}

const limits = {
  /** The number of upcalls to handle before the next check for messages. */
  upcallsPerRound: 256,
  waitMs: 500,
  /** The time after `close` at which the worker stops replacing the flows that recent changes have removed. */
  closeMs: 4_000,
} as const

// This thread never returns to its event loop, which the default logger needs.
createDebug.log = (...line: unknown[]) => {
  writeSync(2, `${format(...line)}\n`)
}

async function run(port: MessagePort, settings: WorkerData): Promise<void> {
  const { datapath, why } = await openDatapath(settings)
  const links = new NetlinkSocket(routeProtocol)
  try {
    work(port, { ...settings, tunnels: tunnelDevices(links) }, datapath, why)
    if ('handOver' in datapath) datapath.handOver()
  } finally {
    // File descriptors outlive their thread, and the next worker needs the devices that they hold open.
    links.close()
    datapath.close()
  }
}

/** Runs until the main thread sends `close`. An error ends the thread, and the supervisor starts another. */
function work(
  port: MessagePort,
  settings: WorkerData & { readonly tunnels: TunnelDevices },
  datapath: OpenedDatapath['datapath'],
  why: string,
): void {
  const epoch = randomBytes(4).readUInt32LE()
  const forwarder = new Forwarder({
    datapath,
    host: settings.hostId,
    now: () => performance.now(),
    flowLimit: settings.flowLimit,
    portConnectionLimit: settings.portConnectionLimit,
    tunnels: settings.tunnels,
    timers: settings.timers,
    onRepair: (what) => send({ kind: 'repair', what }),
    epoch,
  })
  const send = (message: WorkerMessage) => port.postMessage(message)
  const { kind, wakeFd, features } = datapath
  send({ kind: 'ready', wakeFd, datapath: kind, why, features })
  const mark = new AppliedMark(settings.mark)
  const file = new StateFile(settings.stateFile, forwarder, settings.timers.stateFile)
  const timer = new UpcallTimer((seconds) => send({ kind: 'timed', seconds }))
  const verified = new VerifiedFile(verifiedFileOf(settings.stateFile), forwarder.tls.tables)
  const reports = startReports(forwarder, { epoch, hasSensor: datapath.sensor !== undefined }, send)
  const methods = createMethods(forwarder, datapath, { state: file, verified }, reports)
  const round = () => forwarder.round(limits.upcallsPerRound)
  const inbox = new Inbox<WorkerRequest>(
    () => receiveMessageOnPort(port)?.message,
    () => performance.now(),
  )
  let hasTopology = false
  for (;;) {
    for (const request of inbox.turn()) {
      if (request.kind === 'close') {
        send({ kind: 'closing' })
        finish(hasTopology ? forwarder : undefined, { state: file, verified })
        return
      }
      const { stateFile } = settings
      handleRequest({ forwarder, methods, stateFile, verified, mark }, request, send)
      if (request.kind !== 'snapshot') continue
      hasTopology = true
      // Containers may already have sent packets to the addresses that they have resolved during the adoption.
      inbox.extendTurn()
    }
    // Without the topology, every packet would be dropped as coming from an unknown port.
    const roundMs = performance.now()
    const handled = hasTopology ? timer.time(round) : 0
    if (hasTopology) {
      forwarder.tick()
      const nowMs = performance.now()
      verified.save(nowMs)
      file.tick(nowMs)
      timer.tick(nowMs)
    }
    sendUpdates(forwarder, send)
    reports.flushRound(handled)
    if (inbox.isBehind) continue
    const isPreparing = hasTopology && prepareAsLong(forwarder, roundMs)
    // A short round means that the queue is empty.
    if (handled < limits.upcallsPerRound)
      datapath.wait(isPreparing ? 0 : hasTopology ? waitFor(forwarder, file) : limits.waitMs)
  }
}

/** Prepares flows for as long as the round has taken, or the upcalls for missing flows would keep them missing. */
function prepareAsLong(forwarder: Forwarder, roundMs: number): boolean {
  const endMs = 2 * performance.now() - roundMs
  while (forwarder.prepare()) if (performance.now() >= endMs) return true
  return false
}

/** Saves the connections, and prepares the missing flows, whose traffic would be dropped until the next agent runs. */
function finish(forwarder: Forwarder | undefined, { state, verified }: Files): void {
  const endMs = performance.now() + limits.closeMs
  if (forwarder !== undefined) state.close()
  verified.close()
  if (state.failure !== undefined)
    writeSync(2, `midonet: cannot save connection state: ${state.failure}\n`)
  forwarder?.preparation.hurry()
  while (forwarder?.prepare())
    if (performance.now() > endMs) {
      writeSync(
        2,
        'midonet: not all flows are prepared, so some traffic waits for the next agent\n',
      )
      return
    }
}

function sendUpdates(forwarder: Forwarder, send: (message: WorkerMessage) => void): void {
  for (const value of forwarder.takeHealth()) send({ kind: 'health', value })
  const updates = forwarder.takeSharedUpdates()
  if (updates.length > 0) send({ kind: 'learned', updates })
}

function startReports(
  forwarder: Forwarder,
  origin: Pick<TrafficReport, 'hasSensor' | 'epoch'>,
  send: (message: WorkerMessage) => void,
): TrafficReports {
  const reports = new TrafficReports(forwarder, origin, (report) =>
    send({ kind: 'traffic', report }),
  )
  // The first report shows the main thread that another worker is running.
  reports.flush(true)
  return reports
}

function waitFor(forwarder: Forwarder, file: StateFile): number {
  const fileMs = file.nextMs - performance.now()
  return Math.max(
    1,
    Math.min(limits.waitMs, Math.ceil(Math.min(forwarder.nextTimeoutMs(), fileMs))),
  )
}

interface WorkerRequestDependencies {
  readonly forwarder: Forwarder
  readonly methods: WorkerMethods
  readonly stateFile: string
  readonly verified: VerifiedFile
  readonly mark: AppliedMark
}

function handleRequest(
  { forwarder, methods, stateFile, verified, mark }: WorkerRequestDependencies,
  request: Exclude<WorkerRequest, { kind: 'close' }>,
  send: (message: WorkerMessage) => void,
): void {
  switch (request.kind) {
    case 'snapshot':
      forwarder.apply(request.batch)
      // Adoption would otherwise remove the flows of open connections to these addresses.
      forwarder.setResolved(request.dns.resolved, true)
      forwarder.setDnsServers(request.dns.servers)
      forwarder.tls.restore(verified.load())
      forwarder.adopt(readStateFile(stateFile))
      if (mark.reach(request.batch.revision)) send({ kind: 'applied' })
      return
    case 'batch':
      forwarder.apply(request.batch)
      if (mark.reach(request.batch.revision)) send({ kind: 'applied' })
      return
    case 'newLink':
      forwarder.handleNewLink()
      return
    case 'call': {
      const { id, method, args } = request
      try {
        send({ kind: 'result', id, value: Reflect.apply(methods[method], undefined, args) })
      } catch (error) {
        const isInvalid = isInputError(error, method)
        send({ kind: 'error', id, message: errorMessage(error), isInvalid })
      }
    }
  }
}

function isInputError(error: unknown, method: keyof WorkerMethods): boolean {
  // The kernel judges the interfaces and flows that `dpctl` adds or deletes.
  const rejections = method === 'dpctl' ? [DatapathError, SystemCallError, LinkError] : []
  return [TraceError, DpctlError, TextError, ...rejections].some((type) => error instanceof type)
}

if (parentPort !== null) await run(parentPort, workerData as WorkerData)
