/**
 * Replication from etcd, by snapshot or by a watch from the last revision. When the watch ends, it resumes on
 * the next endpoint. Each change is delivered once, in revision order.
 */
import { randomUUID } from 'node:crypto'
import debug from 'debug'
import { type Clock, realClock } from '../../../runtime/clock.ts'
import { StoreError } from '../../error.ts'
import type { EtcdCalls, WatchHandle, WatchListener } from './client.ts'
import { unreachable } from './error.ts'
import { Guards, type History, headKey, type Origin } from './history.ts'
import type { KeyValue, Operation, WatchEvent, WatchResponse } from './message.ts'

const log = debug('midonet:etcd')

/** The start of the keys that agents follow. The conflict keys before it matter only to etcd. */
export const followedStart = headKey
/** The exclusive end of MidoNet's key range. */
export const followedEnd = '/midonet0'
/** The import marker. While it exists, the topology in etcd is incomplete (import.ts). */
export const importKey = '/midonet/import'

/** The keys of the running agents. A start need not change the head. */
const agentKeys = { key: '/midonet/v1/hostAlive/', end: '/midonet/v1/hostAlive0' } as const

/** Returns the operation that sets the import marker to a unique value. */
export function importMark(): Operation {
  return { put: importKey, value: randomUUID() }
}

const limits = {
  pageSize: 1_000,
  probeMs: 500,
  silenceMs: 2_000,
  retryMs: 50,
  retryMsMax: 200,
  lastedMs: 1_000,
  /** The retry interval while the deletion guard rejects etcd's snapshot. */
  deletionGuardMs: 2_000,
  /**
   * The lag, in revisions of any keys, beyond which a snapshot is read. For a watch that starts far back,
   * etcd scans these revisions repeatedly and sends nothing in the meantime.
   */
  behind: 5_000,
  /** The time that a new watch has to catch up. */
  catchUpMs: 5_000,
} as const

/** The relation of a snapshot to the follower's objects. */
export type Basis = 'later' | 'otherHistory' | 'writtenBack'

/** The receiver of replicated changes. */
export interface Follower {
  /** The last applied revision, or undefined before the first snapshot. */
  readonly origin: Origin | undefined
  /** Notes that a part of a snapshot has arrived, which no earlier attempt has got. */
  progress?(): void
  /**
   * Applies a snapshot.
   * @throws StoreError code `HELD` if it would delete too many objects, or `RECOVERING` if `writeBack` must run first
   */
  replace(entries: readonly KeyValue[], origin: Origin, basis: Basis): void
  /** Adds the objects to etcd that a restore has lost. @throws StoreError */
  writeBack?(): Promise<void>
  apply(events: readonly WatchEvent[], origin: Origin): void
  online(isOnline: boolean, why?: StoreError): void
}

/** The replication loop, which runs until it is closed. */
export class ReplicationLoop {
  readonly #client: EtcdCalls
  readonly #clock: Clock
  readonly #follower: Follower
  readonly #stop = new AbortController()
  readonly #guards = new Guards()
  /** A snapshot is needed, because an import has occurred or the watch cannot catch up. */
  #mustRead = false
  /** etcd was restored, emptied or filled by an import since the follower's revision. */
  #hasChanged = false
  /** The most keys that one attempt to read a snapshot has got. */
  #mostRead = 0
  readonly #done: Promise<void>

  constructor(client: EtcdCalls, follower: Follower, clock: Clock = realClock) {
    this.#client = client
    this.#clock = clock
    this.#follower = follower
    this.#done = this.#run()
  }

  close(): Promise<void> {
    this.#stop.abort()
    return this.#done
  }

  async #run(): Promise<void> {
    let pause: number = limits.retryMs
    while (!this.#stop.signal.aborted) {
      const began = this.#clock.now()
      try {
        await this.#watch(await this.#synchronize())
      } catch (error) {
        const why = error instanceof StoreError ? error : unreachable(String(error))
        log('watch failed: %s', why.message)
        this.#follower.online(false, why)
        if (why.code === 'HELD') pause = limits.deletionGuardMs
      }
      if (this.#clock.now() - began > limits.lastedMs) pause = limits.retryMs
      this.#client.rotate()
      await this.#clock.sleep(pause * (0.5 + Math.random()), this.#stop.signal)
      pause = Math.min(pause * 2, limits.retryMsMax)
    }
  }

  /**
   * Reads a snapshot if the watch cannot resume. Returns the revision up to which other hosts may have
   * changed durable objects, or started their agents.
   */
  async #synchronize(): Promise<number> {
    const { origin } = this.#follower
    const { entries, cluster, revision } = await this.#client.range({ key: headKey })
    const [head] = entries
    let history: History = 'changed'
    if (origin?.cluster === cluster && origin.revision <= revision && head !== undefined)
      history = await this.#guards.compare(this.#client, origin)
    const isRecent = revision - (origin?.revision ?? 0) <= limits.behind
    const durable = head?.modRevision ?? 0
    if (history !== 'same' || !isRecent || this.#mustRead) {
      await this.#readNow(origin !== undefined && history === 'changed')
      return durable
    }
    const agents = await this.#client.range({ ...agentKeys, revision })
    return Math.max(durable, ...agents.entries.map(({ modRevision }) => modRevision))
  }

  /** Applies a snapshot. If the follower has objects to write back, it does so first. */
  async #readNow(hasChanged = false): Promise<void> {
    try {
      await this.#readComplete(hasChanged || this.#hasChanged ? 'otherHistory' : 'later')
    } catch (error) {
      if (!(error instanceof StoreError) || error.code !== 'RECOVERING') throw error
      this.#mustRead = true
      this.#follower.online(false, error)
      await this.#follower.writeBack?.()
      await this.#readComplete('writtenBack')
    }
    this.#mustRead = false
    this.#hasChanged = false
  }

  /** Reads a snapshot at a revision at which no import was in progress. */
  async #readComplete(basis: Basis): Promise<void> {
    const { entries, revision, cluster } = await this.#client.range({ key: importKey })
    if (entries.length > 0) throw this.#importing()
    await this.#readAll(revision, cluster, basis)
  }

  #importing(): StoreError {
    this.#mustRead = true
    this.#hasChanged = true
    const message =
      'a topology is being imported; if the import was interrupted, repeat it: midonet store import'
    return new StoreError('IMPORTING', message)
  }

  async #readAll(revision: number, cluster: string, basis: Basis): Promise<void> {
    const entries: KeyValue[] = []
    for (let key = followedStart; ; ) {
      const page = await this.#client.range({
        key,
        end: followedEnd,
        limit: limits.pageSize,
        revision,
      })
      entries.push(...page.entries)
      if (entries.length > this.#mostRead) this.#follower.progress?.()
      this.#mostRead = Math.max(this.#mostRead, entries.length)
      const last = page.entries.at(-1)
      if (!page.more || last === undefined) break
      key = `${last.key}\0`
    }
    if (this.#stop.signal.aborted) return
    this.#follower.replace(
      entries,
      { cluster, revision, guards: this.#guards.replace(entries) },
      basis,
    )
  }

  /**
   * Runs a watch, and throws when it fails. After a compaction, it reads a snapshot instead. The store goes
   * online when the watch reaches revision `current`.
   */
  async #watch(current: number): Promise<void> {
    const start = (this.#follower.origin?.revision ?? 0) + 1
    const ended = deferred()
    let handle: WatchHandle | undefined
    const health = new WatchHealth()
    const response = (message: WatchResponse) => {
      health.record(message)
      if (health.isEnded) return
      try {
        this.#handleResponse(message)
        if (!health.isCurrent && (this.#follower.origin?.revision ?? 0) >= current) {
          health.isCurrent = true
          this.#follower.online(true)
        }
      } catch (error) {
        health.isEnded = true
        ended.reject(error instanceof StoreError ? error : unreachable(String(error)))
      }
    }
    const listener: WatchListener = { response: response, ended: (error) => ended.reject(error) }
    const stopProbes = this.#clock.every(limits.probeMs, () => {
      const problem = health.tick()
      if (problem === undefined) return handle?.probe()
      if (problem === 'late') this.#mustRead = true
      ended.reject(unreachable(`the watch is ${problem}`))
    })
    const abort = () => ended.resolve()
    this.#stop.signal.addEventListener('abort', abort)
    try {
      handle = await this.#client.watch(followedStart, followedEnd, start, listener)
      await ended.promise
    } catch (error) {
      if (!(error instanceof StoreError) || error.code !== 'COMPACTED') throw error
      log('revision %d was compacted; reading a snapshot', start)
      stopProbes()
      await this.#readNow()
    } finally {
      stopProbes()
      this.#stop.signal.removeEventListener('abort', abort)
      handle?.close()
    }
  }

  /** Delivers a watch response. @throws StoreError if the watch cannot continue */
  #handleResponse({ canceled, compacted, reason, events }: WatchResponse): void {
    if (canceled) {
      const code = compacted > 0 ? 'COMPACTED' : 'UNREACHABLE'
      throw new StoreError(code, `etcd ended the watch: ${reason}`)
    }
    const begun = events.find(({ key, value }) => key === importKey && value !== undefined)
    // Agents never delete the head key, so etcd was emptied from outside.
    const emptied = events.find(({ key, value }) => key === headKey && value === undefined)
    const last = Math.min(begun?.revision ?? Infinity, emptied?.revision ?? Infinity)
    this.#deliver(events.filter(({ revision }) => revision < last))
    if (begun !== undefined) throw this.#importing()
    if (emptied === undefined) return
    this.#mustRead = true
    this.#hasChanged = true
    throw unreachable('the topology was deleted from etcd')
  }

  /** Delivers events with one call per revision, and skips revisions that a restarted watch repeats. */
  #deliver(events: readonly WatchEvent[]): void {
    for (let at = 0; at < events.length; ) {
      const revision = events[at]?.revision ?? 0
      let end = at
      while (end < events.length && events[end]?.revision === revision) end++
      const { origin } = this.#follower
      if (origin !== undefined && revision > origin.revision) {
        const changes = events.slice(at, end)
        const guards = this.#guards.follow(changes)
        this.#follower.apply(changes, { cluster: origin.cluster, revision, guards })
      }
      at = end
    }
  }
}

/**
 * The health of a watch. A watch is silent if it stops responding, and late if it does not catch up. Time is counted
 * in probe intervals, so a stall of this process, in which it can read no response, counts as one interval.
 */
class WatchHealth {
  #ageMs = 0
  #silentMs = 0
  #hasResponded = false
  /** The watch has reached the revision that etcd had when it started. */
  isCurrent = false
  isEnded = false

  record({ created }: WatchResponse): void {
    this.#silentMs = 0
    if (!created) this.#hasResponded = true
  }

  /** Counts a probe interval, and returns the problem of the watch, if any. */
  tick(): 'silent' | 'late' | undefined {
    this.#ageMs += limits.probeMs
    this.#silentMs += limits.probeMs
    // Since etcd 3.4.25 and 3.5.8, a member ignores progress requests until the watch has caught up.
    if (!this.isCurrent || !this.#hasResponded)
      return this.#ageMs > limits.catchUpMs ? 'late' : undefined
    return this.#silentMs > limits.silenceMs ? 'silent' : undefined
  }
}

interface Deferred {
  readonly promise: Promise<void>
  readonly resolve: () => void
  readonly reject: (reason: StoreError) => void
}

/** Returns a promise that is settled externally. An early rejection does not count as unhandled. */
function deferred(): Deferred {
  const out: { resolve: () => void; reject: (reason: StoreError) => void } = {
    resolve: () => {},
    reject: () => {},
  }
  const promise = new Promise<void>((resolve, reject) => {
    out.resolve = resolve
    out.reject = reject
  })
  promise.catch(() => {})
  return { promise, ...out }
}
