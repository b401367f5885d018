/**
 * The forwarding worker thread: blocks in the kernel for upcalls, simulates, installs, executes.
 * Everything in it is synchronous; it hears the main thread between two rounds.
 */

import { randomBytes } from 'node:crypto'
import { writeSync } from 'node:fs'
import { performance } from 'node:perf_hooks'
import { format } from 'node:util'
import { type MessagePort, parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import createDebug from 'debug'
import type { DpctlCommand } from '../../api/dpctl-command.ts'
import type { Datapath } from '../../datapath/datapath.ts'
import { NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { routeProtocol } from '../../datapath/linux/rtnetlink.ts'
import {
  Forwarder,
  type ForwarderStatus,
  type TraceRequestStatus,
} from '../../forwarder/forwarder.ts'
import type { MemberHealth } from '../../forwarder/health.ts'
import type { Refusal } from '../../forwarder/observe/denials.ts'
import type { Conversation } from '../../forwarder/observe/round-trip.ts'
import type { TraceResult } from '../../forwarder/observe/trace.ts'
import { listTraffic, type Traffic } from '../../forwarder/observe/traffic.ts'
import type { SharedFact } from '../../forwarder/sharing.ts'
import type { TunnelDevices } from '../../forwarder/tunnels.ts'
import { errorMessage } from '../../text/error.ts'
import type { Talks } from '../../topology/schema/report.ts'
import type { ChangeBatch } from '../../topology/store/store.ts'
import type { Timers } from '../timers.ts'
import { AppliedMark } from './applied-mark.ts'
import { listTalks } from './conntrack.ts'
import { runDpctl } from './dpctl.ts'
import { type DatapathSettings, type OpenedDatapath, openDatapath } from './open-datapath.ts'
import { readStateFile, StateFile } from './state-file.ts'
import { tunnelDevices } from './tunnel.ts'
import { UpcallTimer } from './upcall-timer.ts'

export interface WorkerSettings extends DatapathSettings {
  readonly hostId: string
  readonly flowLimit: number
  readonly portConnectionLimit: number
  /** Where connections are written down for the next agent. */
  readonly stateFile: string
  readonly timers: Timers
}

/** What the worker starts with. */
export interface WorkerData extends WorkerSettings {
  /** The memory of an `AppliedMark`. */
  readonly mark: SharedArrayBuffer
}

/** From the main thread. `snapshot` comes first, once. */
export type WorkerRequest =
  | { readonly kind: 'snapshot' | 'batch'; readonly batch: ChangeBatch }
  | { readonly kind: 'status' | 'traffic' | 'talks'; readonly request: number }
  | { readonly kind: 'newLink' }
  | {
      readonly kind: 'trace' | 'conversation'
      readonly request: number
      readonly port: string
      readonly packet: string
    }
  /** What trace requests have told: of one, or how all stand. */
  | { readonly kind: 'stories'; readonly request: number; readonly id: string | undefined }
  | {
      readonly kind: 'dpctl'
      readonly request: number
      readonly command: DpctlCommand
      readonly words: readonly string[]
    }
  | { readonly kind: 'close' }

/** Requests that still want packets, and stories of the one asked for. */
export interface ToldStories {
  readonly requests: readonly TraceRequestStatus[]
  readonly stories: readonly {
    readonly number: number
    readonly time: string
    readonly text: string
  }[]
}

/** To the main thread. `wakeFd` ends the worker's wait when 8 bytes are written to it. */
export type WorkerAnswer =
  | {
      readonly kind: 'ready'
      readonly wakeFd: number
      readonly datapath: string
      readonly why: string
      readonly features: readonly string[]
    }
  /** What the main thread waits for is reached: see `AppliedMark`. */
  | { readonly kind: 'applied' }
  | { readonly kind: 'health'; readonly value: MemberHealth }
  | { readonly kind: 'facts'; readonly facts: readonly SharedFact[] }
  | { readonly kind: 'refusals'; readonly refusals: readonly Refusal[] }
  | { readonly kind: 'timed'; readonly seconds: readonly number[] }
  | { readonly kind: 'talks'; readonly request: number; readonly value: Talks }
  | { readonly kind: 'traffic'; readonly request: number; readonly value: Traffic }
  | { readonly kind: 'status'; readonly request: number; readonly value: ForwarderStatus }
  | { readonly kind: 'trace'; readonly request: number; readonly value: TraceResult }
  | { readonly kind: 'conversation'; readonly request: number; readonly value: Conversation }
  | { readonly kind: 'stories'; readonly request: number; readonly value: ToldStories }
  | { readonly kind: 'dpctl'; readonly request: number; readonly value: string }
  | { readonly kind: 'refused'; readonly request: number; readonly error: string }

const limits = {
  /** Upcalls handled before the main thread is heard again. */
  upcallsPerRound: 256,
  waitMs: 500,
} as const

// This thread never returns to its event loop, which the usual log needs.
createDebug.log = (...line: unknown[]) => {
  writeSync(2, `${format(...line)}\n`)
}

function run(port: MessagePort, settings: WorkerData): void {
  const { datapath, why } = openDatapath(settings)
  const links = new NetlinkSocket(routeProtocol)
  try {
    work(port, { ...settings, tunnels: tunnelDevices(links) }, datapath, why)
  } finally {
    // Descriptors outlive their thread, and the next worker needs the devices that these hold.
    links.close()
    datapath.close()
  }
}

/** Returns when the main thread says so; an error ends the thread, and another is started. */
function work(
  port: MessagePort,
  settings: WorkerData & { readonly tunnels: TunnelDevices },
  datapath: OpenedDatapath['datapath'],
  why: string,
): void {
  const forwarder = new Forwarder({
    datapath,
    host: settings.hostId,
    now: () => performance.now(),
    flowLimit: settings.flowLimit,
    portConnectionLimit: settings.portConnectionLimit,
    tunnels: settings.tunnels,
    timers: settings.timers,
    epoch: randomBytes(4).readUInt32LE(),
  })
  const answer = (message: WorkerAnswer) => port.postMessage(message)
  const { kind, wakeFd, features } = datapath
  answer({ kind: 'ready', wakeFd, datapath: kind, why, features })
  const mark = new AppliedMark(settings.mark)
  const file = new StateFile(settings.stateFile, forwarder, settings.timers.stateFile)
  const timer = new UpcallTimer((seconds) => answer({ kind: 'timed', seconds }))
  const round = () => forwarder.round(limits.upcallsPerRound)
  let known = false
  for (;;) {
    for (let next = receiveMessageOnPort(port); next; next = receiveMessageOnPort(port)) {
      const request: WorkerRequest = next.message
      if (request.kind === 'close') {
        if (known) file.close()
        return
      }
      hear({ forwarder, datapath, stateFile: settings.stateFile, mark }, request, answer)
      known ||= request.kind === 'snapshot'
    }
    // Before the topology is known every packet would look like one for nobody.
    const handled = known ? timer.time(round) : 0
    if (known) {
      forwarder.tick()
      const nowMs = performance.now()
      file.tick(nowMs)
      timer.tick(nowMs)
    }
    for (const value of forwarder.takeHealth()) answer({ kind: 'health', value })
    const facts = forwarder.takeFacts()
    if (facts.length > 0) answer({ kind: 'facts', facts })
    const refusals = forwarder.takeRefusals().map(atWallTime)
    if (refusals.length > 0) answer({ kind: 'refusals', refusals })
    // Not all that was asked for: nothing is left, and the wait tells what has come since.
    if (handled < limits.upcallsPerRound)
      datapath.wait(known ? waitFor(forwarder, file) : limits.waitMs)
  }
}

/** Its times as those of Date. */
function atWallTime(refusal: Refusal): Refusal {
  const { timeOrigin } = performance
  const { firstMs, lastMs } = refusal
  return { ...refusal, firstMs: timeOrigin + firstMs, lastMs: timeOrigin + lastMs }
}

function waitFor(forwarder: Forwarder, file: StateFile): number {
  const fileMs = file.nextMs - performance.now()
  return Math.max(
    1,
    Math.min(limits.waitMs, Math.ceil(Math.min(forwarder.nextTimeoutMs(), fileMs))),
  )
}

interface Hearing {
  readonly forwarder: Forwarder
  readonly datapath: Datapath
  readonly stateFile: string
  readonly mark: AppliedMark
}

function hear(
  { forwarder, datapath, stateFile, mark }: Hearing,
  request: Exclude<WorkerRequest, { kind: 'close' }>,
  answer: (message: WorkerAnswer) => void,
): void {
  switch (request.kind) {
    case 'snapshot':
      forwarder.apply(request.batch)
      forwarder.adopt(readStateFile(stateFile))
      if (mark.reach(request.batch.revision)) answer({ kind: 'applied' })
      return
    case 'batch':
      forwarder.apply(request.batch)
      if (mark.reach(request.batch.revision)) answer({ kind: 'applied' })
      return
    case 'status':
      answer({ kind: 'status', request: request.request, value: forwarder.status() })
      return
    case 'traffic':
      answer({
        kind: 'traffic',
        request: request.request,
        value: listTraffic(datapath, forwarder.topology),
      })
      return
    case 'newLink':
      forwarder.handleNewLink()
      return
    case 'talks':
      answer({ ...request, kind: 'talks', value: listTalks(datapath, forwarder.topology) })
      return
    case 'trace':
      orRefuse(request.request, answer, () => {
        const value = forwarder.trace(request.port, request.packet)
        answer({ kind: 'trace', request: request.request, value })
      })
      return
    case 'conversation':
      orRefuse(request.request, answer, () => {
        const value = forwarder.traceConversation(request.port, request.packet)
        answer({ kind: 'conversation', request: request.request, value })
      })
      return
    case 'stories':
      answer({
        kind: 'stories',
        request: request.request,
        value: {
          requests: forwarder.traceRequests(),
          stories: forwarder.stories(request.id ?? '').map(({ number, atMs, text }) => ({
            number,
            time: new Date(performance.timeOrigin + atMs).toISOString(),
            text,
          })),
        },
      })
      return
    case 'dpctl':
      orRefuse(request.request, answer, () => {
        const value = runDpctl(
          { datapath, topology: forwarder.topology, nowMs: performance.now() },
          request.command,
          request.words,
        )
        answer({ kind: 'dpctl', request: request.request, value })
      })
  }
}

/** Answers a request that cannot be met with the reason. */
function orRefuse(request: number, answer: (message: WorkerAnswer) => void, run: () => void): void {
  try {
    run()
  } catch (error) {
    const text = errorMessage(error)
    answer({ kind: 'refused', request, error: text })
  }
}

if (parentPort !== null) run(parentPort, workerData as WorkerData)
