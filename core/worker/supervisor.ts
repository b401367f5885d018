/**
 * The supervisor of the forwarding worker, on the main thread. It sends topology changes in order, calls the
 * worker's methods, and restarts the worker if it fails. The kernel keeps forwarding during a restart.
 */

import type { EventEmitter } from 'node:events'
import { closeSync, writeSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import createDebug from 'debug'
import { stackOf } from '../../files/stack.ts'
import type { TrafficReport } from '../../forwarder/observe/report.ts'
import type { ForwarderStatus } from '../../forwarder/status.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import { Progress } from '../../runtime/progress.ts'
import type { Scope } from '../../runtime/scope.ts'
import { orAfter } from '../../runtime/wait.ts'
import type { Liveness } from '../../topology/liveness.ts'
import { hostOfMember } from '../../topology/pool-member.ts'
import {
  type Change,
  type ChangeBatch,
  leaseGraceMs,
  type Revision,
  type Store,
} from '../../topology/store/store.ts'
import { encryptedZone } from '../../topology/tunnel.ts'
import { errorMessage, reportedElsewhere, withTimeout } from '../../values/error.ts'
import { AppliedMark } from './applied-mark.ts'
import { closeLeakedDescriptors } from './leaked-descriptors.ts'
import { LearnedStateWriter } from './learned-state.ts'
import { LeaseGrace } from './lease-grace.ts'
import { Reach } from './reach.ts'
import type { DnsState } from './resolved.ts'
import type {
  WorkerData,
  WorkerMessage,
  WorkerMethods,
  WorkerRequest,
  WorkerSettings,
} from './worker.ts'

const log = createDebug('midonet:forwarding')

/** The supervisor's limits. */
export const limits = {
  /** The time limit for the worker to apply a change or respond to a call. */
  responseMs: 8_000,
  /** How long the first worker counts as starting. It needs seconds of CPU time, which is scarce during a boot. */
  startMs: 120_000,
  /** The time limit for the worker to save its state, prepare the last flows and exit. */
  closeMs: 5_000,
  /** The initial and the maximum delay before a restart. The delay doubles after each failure. */
  restartMs: 100,
  restartMsMax: 5_000,
  /** The interval at which the first worker's start checks whether the hosts of pool members have been probed. */
  probedMs: 20,
  /** V8 shrinks a young generation from the event loop, which the worker never runs. The default is 48. */
  youngGenerationMb: 6,
  /** The time for which the worker keeps devices that have become unreachable. A network is often used again soon. */
  shrinkMs: 60_000,
} as const

/** The forwarding worker timed out, is not running, rejected the input of a call, or failed in a call. */
export class ForwardingError extends Error {
  override readonly name = 'ForwardingError'
  readonly code: 'TIMEOUT' | 'STOPPED' | 'REFUSED' | 'INTERNAL'

  constructor(code: ForwardingError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** The part of a worker thread that the supervisor uses. */
export type WorkerThread = EventEmitter & Pick<Worker, 'postMessage' | 'terminate'>

/** Starts the forwarding worker. */
export function startWorkerThread(workerData: WorkerData): WorkerThread {
  return new Worker(new URL('./worker.js', import.meta.url), {
    workerData,
    resourceLimits: { maxYoungGenerationSizeMb: limits.youngGenerationMb },
  })
}

/** The dependencies of the supervisor. */
export interface SupervisorDependencies {
  readonly store: Store
  readonly liveness: Pick<Liveness, 'isDead' | 'isPresumedDead' | 'changes'>
  readonly settings: WorkerSettings
  readonly startThread: typeof startWorkerThread
}

interface PendingCall {
  readonly resolve: (value: unknown) => void
  readonly reject: (error: Error) => void
}

/** The active datapath and the reason for choosing it. */
export interface DatapathStatus {
  readonly kind: string
  readonly why: string
  /** The optional kernel features that were detected. */
  readonly features: readonly string[]
}

/** The forwarding section of `midonet status`. */
export interface ForwardingStatus {
  readonly running: boolean
  readonly restarts: number
  readonly lastError: string | undefined
  readonly forwarder: ForwarderStatus | undefined
  /** Undefined until a datapath has been opened. */
  readonly datapath: DatapathStatus | undefined
}

/** Owns the worker thread. */
export class WorkerSupervisor {
  /** The worker's reports. `timings` has the sampled durations of upcall rounds in seconds. */
  readonly traffic = new Emitter<TrafficReport>()
  readonly timings = new Emitter<readonly number[]>()
  readonly #scope: Scope
  readonly #dependencies: SupervisorDependencies
  readonly #writer: LearnedStateWriter
  readonly #calls = new Map<number, PendingCall>()
  /** The callers survive a restart of the worker. */
  readonly #progress: Progress
  readonly #loop: Loop
  readonly #reach: Reach
  readonly #shrinking: Loop
  readonly #grace = new LeaseGrace()
  readonly #graceEnd: Loop
  readonly #started: Promise<void>
  #allowStart = () => {}
  /** Resolves when the last worker has stopped handling packets. */
  #quiet: Promise<unknown> = Promise.resolve()
  #dns: () => DnsState = () => ({ resolved: [], servers: new Map() })
  #worker: WorkerThread | undefined
  #wakeFd: number | undefined
  /** The mark of the current worker. */
  #mark = new AppliedMark()
  /** The last revision that has a change for the worker. */
  #sent: Revision
  #nextRequest = 1
  #restarts = 0
  #lastError: string | undefined
  #state: 'created' | 'running' | 'closed' = 'created'
  #datapath: ForwardingStatus['datapath']
  #status: Promise<ForwardingStatus> | undefined

  /** Prepares the supervision. The worker runs only after `start`. */
  constructor(scope: Scope, dependencies: SupervisorDependencies) {
    const { store, settings, liveness } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#sent = store.revision
    this.#writer = new LearnedStateWriter(scope, store, settings.hostId)
    this.#progress = new Progress({
      clock: scope.clock,
      withinMs: limits.responseMs,
      timeoutError: () => this.#timeout('apply the change'),
    })
    this.#started = new Promise<void>((resolve) => {
      this.#allowStart = resolve
    }).then(() => this.#awaitFirstRevision())
    this.#loop = scope.loop({
      name: 'forwarding-worker',
      firstMs: idle,
      hasCooldown: false,
      retry: { firstMs: limits.restartMs, mostMs: limits.restartMsMax },
      problem: (reason) => ({ code: 'forwarding-stopped', reason }),
      pass: () => (this.#awaitsProbes() ? limits.probedMs : this.#ensureWorker()),
    })
    this.#reach = new Reach(store, settings.hostId, liveness.isDead)
    this.#shrinking = scope.loop({
      name: 'forwarding-reach',
      firstMs: idle,
      pass: () => {
        // The store lacks the objects that are in their grace period, so they would count as unreachable.
        if (this.#grace.isActive) return leaseGraceMs
        this.#send(this.#reach.shrink())
        return idle
      },
    })
    this.#graceEnd = scope.loop({
      name: 'forwarding-grace',
      firstMs: idle,
      pass: () => this.#send(this.#reach.follow(this.#grace.end())),
    })
    // A new worker receives the whole topology.
    const resync = async () => void (await this.#worker?.terminate())
    scope.watch({
      name: 'forwarding-changes',
      source: store,
      handle: (batch) => this.#follow(batch),
      resync,
    })
    scope.watch({
      name: 'forwarding-hosts',
      source: liveness.changes,
      handle: () => this.#send(this.#reach.follow([])),
      resync,
    })
    scope.onClose(() => this.#close())
  }

  /** Sets the source of the DNS proxy's state, which each new worker receives. */
  provideDns(dns: () => DnsState): void {
    this.#dns = dns
  }

  /**
   * Allows addresses that the source of `provideDns` already has, and resolves when no packet to them can be
   * denied. During the start and the stop of the agent, that is at once: the next worker knows the addresses before it
   * handles a packet, and a client repeats a connection attempt for longer than a lookup. @throws ForwardingError
   */
  async openResolved(addresses: DnsState['resolved']): Promise<void> {
    const isFirst = this.#restarts === 0
    // A busy worker reads the request to stop late, and would deny the client's packets until then.
    if (this.isStopping) return void (await this.#quiet)
    if (isFirst && this.#worker === undefined) return
    const opened = this.call('openResolved', addresses)
    if (isFirst && !this.isForwarding) opened.catch(reportedElsewhere)
    else await opened
  }

  /** Starts the worker. It stops after the drain steps so far, while its last reports still have their watchers. */
  start(): void {
    this.#state = 'running'
    this.#scope.onDrain(() => this.#close())
    this.#loop.within(0)
    this.#allowStart()
  }

  /** Resolves when the datapath reflects every change up to `revision`. @throws ForwardingError */
  settled(revision: Revision): Promise<void> {
    // Commits without relevant changes are not sent to the worker.
    const needed = Math.min(revision, this.#sent)
    if (this.#mark.applied >= needed) return Promise.resolve()
    if (this.#state === 'closed') return Promise.reject(stopping())
    const applied = this.#progress.wait(needed)
    // If an earlier revision is awaited, its notification will register this one.
    if (needed < this.#mark.awaited) this.#settle()
    return applied
  }

  /** Resolves when the worker has applied the store for the first time, has failed, or has used up its time. */
  started(): Promise<void> {
    return this.#started
  }

  /** Whether a worker is running and has applied the store. */
  get isForwarding(): boolean {
    return this.#worker !== undefined && this.#mark.applied >= 0
  }

  /** Whether the agent is stopping, so that no further worker follows. */
  get isStopping(): boolean {
    return this.#state === 'closed'
  }

  /** Whether the datapath can balance connections, or undefined before it is open. */
  get balances(): boolean | undefined {
    return (
      this.#datapath && this.#datapath.kind === 'ebpf' && this.#datapath.features.includes('ct')
    )
  }

  /** Notifies the worker that the interface of a binding exists. The worker would otherwise take up to a second. */
  handleNewLink(): void {
    this.#post({ kind: 'newLink' })
  }

  /** Returns the state of the worker. Concurrent callers share one request. Never rejects. */
  status(): Promise<ForwardingStatus> {
    this.#status ??= this.#readStatus().finally(() => {
      this.#status = undefined
    })
    return this.#status
  }

  /** Calls a method in the worker thread. @throws ForwardingError */
  async call<M extends keyof WorkerMethods>(
    method: M,
    ...args: Parameters<WorkerMethods[M]>
  ): Promise<ReturnType<WorkerMethods[M]>> {
    if (this.#worker === undefined) throw this.#stopped()
    const [port] = args
    if ((method === 'trace' || method === 'traceRoundTrip') && typeof port === 'string')
      this.#send(this.#reach.include(port))
    const id = this.#nextRequest++
    const result = new Promise<ReturnType<WorkerMethods[M]>>((resolve, reject) => {
      // The result crosses the thread boundary without its type.
      this.#calls.set(id, { resolve: resolve as (value: unknown) => void, reject })
      this.#post({ kind: 'call', id, method, args })
    })
    const timeoutError = () => this.#timeout(`handle the ${method} request`)
    return withTimeout(limits.responseMs, result, timeoutError).finally(() =>
      this.#calls.delete(id),
    )
  }

  async #readStatus(): Promise<ForwardingStatus> {
    const base = { restarts: this.#restarts, lastError: this.#lastError, datapath: this.#datapath }
    try {
      return { running: true, ...base, forwarder: await this.call('status') }
    } catch (error) {
      const lastError = this.#lastError ?? errorMessage(error)
      return { running: false, ...base, lastError, forwarder: undefined }
    }
  }

  async #awaitFirstRevision(): Promise<void> {
    const { clock } = this.#scope
    const endMs = clock.now() + limits.startMs
    const isSlow = (error: unknown) =>
      error instanceof ForwardingError && error.code === 'TIMEOUT' && this.#lastError === undefined
    while (clock.now() < endMs)
      if (!(await this.settled(this.#sent).then(() => false, isSlow))) return
  }

  /** Stops the worker. Its flows and ports remain in the kernel. */
  async #close(): Promise<void> {
    if (this.#state === 'closed') return
    this.#state = 'closed'
    const worker = this.#worker
    if (worker !== undefined) {
      const exited = new Promise<boolean>((resolve) => worker.once('exit', () => resolve(true)))
      this.#quiet = new Promise((resolve) => {
        worker.on('message', ({ kind }: WorkerMessage) => kind === 'closing' && resolve(kind))
        worker.once('exit', resolve)
      })
      this.#post({ kind: 'close' })
      if (!(await orAfter(limits.closeMs, exited, false, this.#scope.clock)))
        await worker.terminate()
    }
    this.#failCalls(stopping())
    this.#progress.close(stopping())
  }

  /** A wrong guess would reset the connections of live members, or revive dead ones. The kernel keeps its pools. */
  #awaitsProbes(): boolean {
    const { store, liveness } = this.#dependencies
    return store
      .list('poolMember')
      .some((member) => liveness.isPresumedDead(hostOfMember(store, member) ?? ''))
  }

  /** Starts a worker if there is none, and waits until it has opened the datapath. @throws ForwardingError */
  async #ensureWorker(): Promise<undefined> {
    if (this.#state !== 'running' || this.#worker !== undefined) return
    const { store, settings, startThread } = this.#dependencies
    const dns = this.#dns()
    this.#mark = new AppliedMark()
    const worker = startThread({ ...settings, mark: this.#mark.memory })
    this.#worker = worker
    // Callers that were waiting for the previous worker now wait for this one.
    this.#settle()
    const isReady = new Promise<boolean>((resolve) => {
      worker.on('message', (message: WorkerMessage) => {
        this.#handleMessage(message)
        if (message.kind === 'ready') resolve(true)
      })
      worker.on('exit', () => {
        this.#handleExit()
        resolve(false)
      })
    })
    worker.on('error', (error: Error) => {
      this.#lastError = error.message
      console.error(
        `midonet: the forwarding worker failed: ${'code' in error ? error.message : stackOf(error)}`,
      )
    })
    this.#sent = store.revision
    // The snapshot does not have the expired objects.
    this.#grace.end()
    const changes = this.#reach.restart().filter((change) => isAllowed(change, settings))
    this.#post({ kind: 'snapshot', batch: { revision: store.revision, changes }, dns })
    if (!(await isReady))
      throw new ForwardingError('STOPPED', this.#lastError ?? 'the worker exited')
  }

  #handleExit(): void {
    const wakeFd = this.#wakeFd
    this.#worker = undefined
    this.#wakeFd = undefined
    if (wakeFd !== undefined) closeSync(wakeFd)
    if (this.#state === 'closed') return
    this.#failCalls(this.#stopped())
    closeLeakedDescriptors()
    this.#restarts++
    // If the worker never became ready, its pass fails and the loop backs off.
    if (wakeFd !== undefined) this.#loop.within(limits.restartMs)
  }

  #follow(batch: ChangeBatch): void {
    this.#send(this.#reach.follow(this.#grace.follow(batch)), batch.revision)
    if (batch.isExpiryAfterStall) this.#graceEnd.within(leaseGraceMs)
  }

  #send(reached: readonly Change[], revision = this.#sent): void {
    if (this.#reach.mayShrink) this.#shrinking.within(limits.shrinkMs)
    const changes = reached.filter((change) => isAllowed(change, this.#dependencies.settings))
    if (changes.length === 0) return
    this.#sent = revision
    this.#post({ kind: 'batch', batch: { revision, changes } })
  }

  #post(request: WorkerRequest): void {
    this.#worker?.postMessage(request)
    if (this.#wakeFd !== undefined) writeSync(this.#wakeFd, wakeToken)
  }

  #handleMessage(message: WorkerMessage): void {
    switch (message.kind) {
      case 'ready':
        this.#wakeFd = message.wakeFd
        this.#datapath = { kind: message.datapath, why: message.why, features: message.features }
        log('the worker uses the %s datapath', message.datapath)
        writeSync(message.wakeFd, wakeToken)
        if (this.#restarts > 0)
          this.#scope.health.recordRepair(
            `restarted the forwarding worker after an error: ${this.#lastError ?? 'it exited'}`,
          )
        return
      case 'repair':
        this.#scope.health.recordRepair(message.what)
        return
      case 'health':
        this.#writer.addHealth(message.value)
        return
      case 'learned':
        this.#writer.add(message.updates)
        return
      case 'traffic':
        this.traffic.emit(message.report)
        return
      case 'timed':
        this.timings.emit(message.seconds)
        return
      case 'applied':
        this.#settle()
        return
      case 'result':
      case 'error': {
        const call = this.#calls.get(message.id)
        if (message.kind === 'result') call?.resolve(message.value)
        else
          call?.reject(
            new ForwardingError(message.isInvalid ? 'REFUSED' : 'INTERNAL', message.message),
          )
      }
    }
  }

  /** Resolves the callers whose revision is applied, and registers the lowest remaining revision. */
  #settle(): void {
    do this.#mark.setAwaited(this.#progress.lowest)
    while (this.#progress.reach(this.#mark.applied))
  }

  #stopped(): ForwardingError {
    return new ForwardingError(
      'STOPPED',
      `the forwarding worker is not running: ${this.#lastError ?? 'it is starting'}`,
    )
  }

  #timeout(what: string): ForwardingError {
    const reason = this.#lastError ?? 'it is overloaded'
    return new ForwardingError(
      'TIMEOUT',
      `the forwarding worker did not ${what} in time: ${reason}`,
    )
  }

  #failCalls(error: ForwardingError): void {
    for (const call of this.#calls.values()) call.reject(error)
  }
}

function stopping(): ForwardingError {
  return new ForwardingError('STOPPED', 'the agent is stopping')
}

const wakeToken = new Uint8Array(new BigUint64Array([1n]).buffer)

/** An outdated replica or a restored backup may list an encrypting host in a zone that is not encrypted. */
function isAllowed(change: Change, { hostId, isEncryptedOnly }: WorkerSettings): boolean {
  if (change.kind !== 'zoneMember' || !isEncryptedOnly) return true
  const member = change.value ?? change.before
  return member?.host !== hostId || member.zone === encryptedZone
}
