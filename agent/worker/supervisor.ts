/**
 * The supervisor of the forwarding worker, on the main thread. It sends topology changes in order, calls the
 * worker's methods, and restarts the worker if it fails. The kernel keeps forwarding during a restart.
 */

import { closeSync, writeSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import createDebug from 'debug'
import type { ForwarderStatus } from '../../forwarder/forwarder.ts'
import type { Denial } from '../../forwarder/observe/denials.ts'
import type { Connection } from '../../forwarder/observe/traffic.ts'
import type { ResolvedAddress } from '../../simulator/compile/port-policy.ts'
import { errorMessage } from '../../text/error.ts'
import { type Repair, recordRepair } from '../../text/repair.ts'
import type { Kind } from '../../topology/model.ts'
import { encryptedZone } from '../../topology/schema/host-key.ts'
import type { Change, ChangeBatch, Revision, Store } from '../../topology/store/store.ts'
import { AppliedMark } from './applied-mark.ts'
import { closeLeakedDescriptors } from './leaked-descriptors.ts'
import { LearnedStateWriter } from './learned-state.ts'
import { writeMemberHealth } from './member-health.ts'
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
  /** The time limit for the worker to save its state and exit. */
  closeMs: 4_000,
  /** The initial and the maximum delay before a restart. The delay doubles after each failure. */
  restartMs: 100,
  restartMsMax: 5_000,
  /** The number of repairs to record. */
  repairs: 100,
  /** V8 shrinks a young generation from the event loop, which the worker never runs. The default is 48. */
  youngGenerationMb: 6,
} as const

/** The forwarding worker timed out, is not running, or rejected a call. */
export class ForwardingError extends Error {
  override readonly name = 'ForwardingError'
  readonly code: 'TIMEOUT' | 'STOPPED' | 'REFUSED'

  constructor(code: ForwardingError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** The object kinds that the worker needs. */
const kindsForwarded: ReadonlySet<Kind> = new Set([
  'host',
  'bridge',
  'router',
  'port',
  'route',
  'binding',
  'chain',
  'rule',
  'addressGroup',
  'groupedAddress',
  'portGroup',
  'dhcpSubnet',
  'dhcpHost',
  'qosPolicy',
  'traceRequest',
  'loadBalancer',
  'balancerPool',
  'poolMember',
  'vip',
  'healthMonitor',
  'mirror',
  'bgpPeer',
  'learnedRoute',
  'tunnelZone',
  'zoneMember',
  'hostAlive',
  'hostFormat',
  'portActive',
  'learnedMac',
  'learnedNeighbor',
  'vtepPort',
  'natShare',
  'network',
  'endpoint',
  'uplink',
])

/** The receiver of the worker's notifications. */
export interface WorkerListener {
  denied(denials: readonly Denial[]): void
  forwarded(connections: readonly Connection[]): void
  /** Receives the sampled durations of upcall rounds. */
  timed(seconds: readonly number[]): void
}

interface PendingCall {
  readonly resolve: (value: unknown) => void
  readonly reject: (error: Error) => void
  readonly timer: NodeJS.Timeout
}

/** A caller that is waiting for a revision to be applied. */
interface Settling {
  readonly revision: Revision
  readonly deadline: number
  readonly resolve: () => void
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
  readonly #store: Store
  readonly #settings: WorkerSettings
  readonly #stopWatch: () => void
  readonly #writer: LearnedStateWriter
  readonly #listener: WorkerListener | undefined
  readonly #resolved: () => readonly ResolvedAddress[]
  readonly #calls = new Map<number, PendingCall>()
  /** The waiting callers in order of arrival. */
  #settling: Settling[] = []
  /** One timer serves all waiting callers, because changes are frequent and take about a millisecond. */
  #late: NodeJS.Timeout | undefined
  #worker: Worker | undefined
  #wakeFd: number | undefined
  /** The mark of the current worker. */
  #mark = new AppliedMark()
  #sent: Revision = -1
  #nextRequest = 1
  readonly #repairs: Repair[] = []
  #restarts = 0
  #restartMs: number = limits.restartMs
  #lastError: string | undefined
  #closed = false
  #datapath: ForwardingStatus['datapath']

  /** `resolved` returns the addresses that containers have resolved, for each new worker. */
  constructor(
    store: Store,
    settings: WorkerSettings,
    listener?: WorkerListener,
    resolved: () => readonly ResolvedAddress[] = () => [],
  ) {
    this.#resolved = resolved
    this.#listener = listener
    this.#store = store
    this.#settings = settings
    this.#writer = new LearnedStateWriter(store, settings.hostId)
    this.#stopWatch = store.watch((batch) => this.#feed(batch))
    this.#start()
  }

  /** The most recent restarts and repairs of the worker, oldest first. */
  get repairs(): readonly Repair[] {
    return this.#repairs
  }

  /** Resolves when the datapath reflects every change up to `revision`. @throws ForwardingError */
  settled(revision: Revision): Promise<void> {
    // Commits without relevant changes are not sent to the worker.
    const needed = Math.min(revision, this.#sent)
    if (this.#mark.applied >= needed) return Promise.resolve()
    return new Promise((resolve, reject) => {
      const deadline = performance.now() + limits.responseMs
      this.#settling.push({ revision: needed, deadline, resolve, reject })
      // If an earlier revision is awaited, its notification will register this one.
      if (needed < this.#mark.awaited) this.#settle()
      this.#late ??= setTimeout(() => this.#rejectOverdue(), limits.responseMs)
    })
  }

  /** Resolves when the worker has applied the store for the first time, has failed, or has used up its time. */
  async started(): Promise<void> {
    const endMs = performance.now() + limits.startMs
    const isSlow = (error: unknown) =>
      error instanceof ForwardingError && error.code === 'TIMEOUT' && this.#lastError === undefined
    while (performance.now() < endMs)
      if (!(await this.settled(this.#store.revision).then(() => false, isSlow))) return
  }

  /** Notifies the worker that the interface of a binding exists. The worker would otherwise take up to a second. */
  handleNewLink(): void {
    this.#post({ kind: 'newLink' })
  }

  async status(): Promise<ForwardingStatus> {
    const base = {
      restarts: this.#restarts,
      lastError: this.#lastError,
      datapath: this.#datapath,
    }
    try {
      return { running: true, ...base, forwarder: await this.call('status') }
    } catch (error) {
      const message = errorMessage(error)
      return {
        running: false,
        ...base,
        lastError: this.#lastError ?? message,
        forwarder: undefined,
      }
    }
  }

  /** Calls a method in the worker thread. @throws ForwardingError */
  call<M extends keyof WorkerMethods>(
    method: M,
    ...args: Parameters<WorkerMethods[M]>
  ): Promise<ReturnType<WorkerMethods[M]>> {
    return new Promise((resolve, reject) => {
      if (this.#worker === undefined) throw this.#stopped()
      const id = this.#nextRequest++
      const timer = setTimeout(() => {
        this.#calls.delete(id)
        reject(this.#timeout(`handle the ${method} request`))
      }, limits.responseMs)
      // The result crosses the thread boundary without its type.
      this.#calls.set(id, { resolve: resolve as (value: unknown) => void, reject, timer })
      this.#post({ kind: 'call', id, method, args })
    })
  }

  /** Stops the worker. Its flows and ports remain in the kernel. */
  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    this.#stopWatch()
    this.#writer.close()
    const worker = this.#worker
    if (worker !== undefined) {
      const gone = new Promise<void>((resolve) => worker.once('exit', () => resolve()))
      this.#post({ kind: 'close' })
      const timer = setTimeout(() => void worker.terminate(), limits.closeMs)
      await gone
      clearTimeout(timer)
    }
    this.#failAll(new ForwardingError('STOPPED', 'the agent is stopping'))
  }

  #start(): void {
    const url = new URL('./worker.js', import.meta.url)
    this.#mark = new AppliedMark()
    const workerData: WorkerData = { ...this.#settings, mark: this.#mark.memory }
    const worker = new Worker(url, {
      workerData,
      resourceLimits: { maxYoungGenerationSizeMb: limits.youngGenerationMb },
    })
    this.#worker = worker
    // Callers that were waiting for the previous worker now wait for this one.
    this.#settle()
    worker.on('message', (message: WorkerMessage) => this.#handleMessage(message))
    worker.on('error', (error) => {
      this.#lastError = error.message
      console.error(`midonet: the forwarding worker failed: ${error.message}`)
    })
    worker.on('exit', () => this.#restart(worker))
    this.#sent = this.#store.revision
    this.#post({
      kind: 'snapshot',
      batch: snapshotOf(this.#store, this.#settings),
      resolved: this.#resolved(),
    })
  }

  #restart(worker: Worker): void {
    if (this.#worker !== worker) return
    this.#worker = undefined
    if (this.#wakeFd !== undefined) closeSync(this.#wakeFd)
    this.#wakeFd = undefined
    if (this.#closed) return
    this.#failCalls(this.#stopped())
    closeLeakedDescriptors()
    this.#restarts++
    setTimeout(() => {
      if (!this.#closed) this.#start()
    }, this.#restartMs)
    this.#restartMs = Math.min(this.#restartMs * 2, limits.restartMsMax)
  }

  #feed(batch: ChangeBatch): void {
    const changes = batch.changes.filter((change) => isForwarded(change, this.#settings))
    if (changes.length === 0 || this.#worker === undefined) return
    this.#sent = batch.revision
    this.#post({ kind: 'batch', batch: { revision: batch.revision, changes } })
  }

  #post(request: WorkerRequest): void {
    this.#worker?.postMessage(request)
    if (this.#wakeFd !== undefined) writeSync(this.#wakeFd, wakeToken)
  }

  #handleMessage(message: WorkerMessage): void {
    switch (message.kind) {
      case 'ready':
        this.#wakeFd = message.wakeFd
        this.#restartMs = limits.restartMs
        this.#datapath = { kind: message.datapath, why: message.why, features: message.features }
        log('the worker uses the %s datapath', message.datapath)
        writeSync(message.wakeFd, wakeToken)
        if (this.#restarts > 0)
          this.#repaired(
            `restarted the forwarding worker after an error: ${this.#lastError ?? 'it exited'}`,
          )
        return
      case 'repair':
        this.#repaired(message.what)
        return
      case 'health':
        void writeMemberHealth(this.#store, message.value)
        return
      case 'facts':
        this.#writer.add(message.facts)
        return
      case 'connections':
        this.#listener?.forwarded(message.connections)
        return
      case 'refusals':
        this.#listener?.denied(message.refusals)
        return
      case 'timed':
        this.#listener?.timed(message.seconds)
        return
      case 'applied':
        this.#settle()
        return
      case 'result':
      case 'error': {
        const call = this.#calls.get(message.id)
        this.#calls.delete(message.id)
        clearTimeout(call?.timer)
        if (message.kind === 'result') call?.resolve(message.value)
        else call?.reject(new ForwardingError('REFUSED', message.message))
      }
    }
  }

  #repaired(what: string): void {
    recordRepair(this.#repairs, limits.repairs, what)
  }

  /** Resolves the callers whose revision is applied, and registers the lowest remaining revision. */
  #settle(): void {
    const revisions = this.#settling.map(({ revision }) => revision)
    this.#mark.setAwaited(revisions.length === 0 ? undefined : Math.min(...revisions))
    const { applied } = this.#mark
    const done = this.#settling.filter(({ revision }) => revision <= applied)
    if (done.length === 0) return
    this.#settling = this.#settling.filter(({ revision }) => revision > applied)
    for (const { resolve } of done) resolve()
    this.#settle()
  }

  #rejectOverdue(): void {
    const now = performance.now()
    const late = this.#settling.filter(({ deadline }) => deadline <= now)
    this.#settling = this.#settling.filter(({ deadline }) => deadline > now)
    for (const { reject } of late) reject(this.#timeout('apply the change'))
    const [next] = this.#settling
    this.#late =
      next === undefined
        ? undefined
        : setTimeout(() => this.#rejectOverdue(), Math.ceil(next.deadline - now))
  }

  #stopped(): ForwardingError {
    return new ForwardingError(
      'STOPPED',
      `the forwarding worker is not running: ${this.#lastError}`,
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
    for (const call of this.#calls.values()) {
      clearTimeout(call.timer)
      call.reject(error)
    }
    this.#calls.clear()
  }

  #failAll(error: ForwardingError): void {
    this.#failCalls(error)
    clearTimeout(this.#late)
    this.#late = undefined
    for (const { reject } of this.#settling.splice(0)) reject(error)
  }
}

const wakeToken = new Uint8Array(new BigUint64Array([1n]).buffer)

function snapshotOf(store: Store, settings: WorkerSettings): ChangeBatch {
  const changes: Change[] = []
  // The type checker cannot see that the kind and the value match.
  for (const kind of kindsForwarded)
    for (const value of store.list(kind))
      changes.push({ kind, id: value.id, value, before: undefined } as Change)
  return { revision: store.revision, changes: changes.filter((one) => isForwarded(one, settings)) }
}

/** An outdated replica or a restored backup may list an encrypting host in a zone that is not encrypted. */
function isForwarded(change: Change, { hostId, isEncryptedOnly }: WorkerSettings): boolean {
  if (change.kind !== 'zoneMember' || !isEncryptedOnly) return kindsForwarded.has(change.kind)
  const member = change.value ?? change.before
  return member?.host !== hostId || member.zone === encryptedZone
}
