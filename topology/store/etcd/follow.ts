/**
 * Replication from etcd, by snapshot or by a watch from the last revision. When the watch ends, it resumes on
 * the next endpoint. Each change is delivered once, in revision order.
 */
import { randomUUID } from 'node:crypto'
import debug from 'debug'
import { StoreError } from '../../error.ts'
import type { EtcdCalls, WatchHandle } from './client.ts'
import { type Clock, realClock } from './clock.ts'
import { unreachable } from './error.ts'
import { Guards, headKey, type Origin } from './history.ts'
import type { KeyValue, Operation, WatchAnswer, WatchEvent } from './message.ts'

const log = debug('midonet:etcd')

/** All our keys lie from `prefix` up to `prefixEnd`. */
export const prefix = '/midonet/'
export const prefixEnd = '/midonet0'
/** There while a topology is imported: what stands meanwhile is half of one (import.ts). */
export const importKey = '/midonet/import'

export function importMark(): Operation {
  return { put: importKey, value: randomUUID() }
}

const limits = {
  pageSize: 1_000,
  probeMs: 500,
  silenceMs: 1_500,
  retryMs: 50,
  retryMsMax: 200,
  lastedMs: 1_000,
  /** Between looks at an etcd whose topology would take away too much. */
  heldMs: 2_000,
  /**
   * Revisions, of whatever keys etcd has, beyond which all is read instead: for a watch that begins
   * far back etcd reads them again and again, and says nothing meanwhile.
   */
  behind: 5_000,
  /** How long a new watch may take to come to what etcd had when it began. */
  catchUpMs: 5_000,
} as const

/** What follows: the store. */
export interface Follower {
  /** The last revision applied; undefined when nothing was yet. */
  readonly origin: Origin | undefined
  /** @throws StoreError code `HELD` when it would take away too much */
  replace(entries: readonly KeyValue[], origin: Origin): void
  apply(events: readonly WatchEvent[], origin: Origin): void
  online(isOnline: boolean, why?: StoreError): void
}

export class Follow {
  readonly #client: EtcdCalls
  readonly #clock: Clock
  readonly #follower: Follower
  readonly #stop = new AbortController()
  readonly #guards = new Guards()
  /** A snapshot is needed, because an import has occurred or the watch cannot catch up. */
  #mustRead = false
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
        if (why.code === 'HELD') pause = limits.heldMs
      }
      if (this.#clock.now() - began > limits.lastedMs) pause = limits.retryMs
      this.#client.rotate()
      await this.#clock.sleep(pause * (0.5 + Math.random()), this.#stop.signal)
      pause = Math.min(pause * 2, limits.retryMsMax)
    }
  }

  /**
   * Reads a snapshot if the watch cannot resume. Returns the revision up to which other hosts may have
   * changed durable objects.
   */
  async #synchronize(): Promise<number> {
    const { origin } = this.#follower
    const { entries, cluster, revision } = await this.#client.range({ key: headKey })
    const isNear =
      origin?.cluster === cluster &&
      origin.revision <= revision &&
      revision - origin.revision <= limits.behind
    const [head] = entries
    const isKnown =
      isNear &&
      head !== undefined &&
      !this.#mustRead &&
      (await this.#guards.isOf(this.#client, origin))
    if (!isKnown) await this.#readNow()
    return head?.modRevision ?? 0
  }

  /** Reads all as of a revision at which no import was under way. */
  async #readNow(): Promise<void> {
    const { entries, revision, cluster } = await this.#client.range({ key: importKey })
    if (entries.length > 0) throw this.#importing()
    await this.#readAll(revision, cluster)
    this.#mustRead = false
  }

  #importing(): StoreError {
    this.#mustRead = true
    const message =
      'a topology is being imported; if the import was interrupted, repeat it: midonet store import'
    return new StoreError('IMPORTING', message)
  }

  async #readAll(revision: number, cluster: string): Promise<void> {
    const entries: KeyValue[] = []
    for (let key = prefix; ; ) {
      const page = await this.#client.range({
        key,
        end: prefixEnd,
        limit: limits.pageSize,
        revision,
      })
      entries.push(...page.entries)
      const last = page.entries.at(-1)
      if (!page.more || last === undefined) break
      key = `${last.key}\0`
    }
    if (this.#stop.signal.aborted) return
    this.#follower.replace(entries, { cluster, revision, guards: this.#guards.replace(entries) })
  }

  /**
   * Ends by throwing, when the watch does; after a compaction all is read again. Changes are possible
   * once all is seen up to revision `current`.
   */
  async #watch(current: number): Promise<void> {
    const start = (this.#follower.origin?.revision ?? 0) + 1
    const ended = deferred()
    let handle: WatchHandle | undefined
    const pulse = new Pulse(this.#clock.now())
    const answer = (one: WatchAnswer) => {
      pulse.hear(this.#clock.now(), one)
      if (pulse.isOver) return
      try {
        this.#take(one)
        if (!pulse.isCurrent && (this.#follower.origin?.revision ?? 0) >= current) {
          pulse.isCurrent = true
          this.#follower.online(true)
        }
      } catch (error) {
        pulse.isOver = true
        ended.reject(error instanceof StoreError ? error : unreachable(String(error)))
      }
    }
    const listener = { answer, ended: (error: StoreError) => ended.reject(error) }
    const stopProbes = this.#clock.every(limits.probeMs, () => {
      const trouble = pulse.troubleAt(this.#clock.now())
      if (trouble === undefined) return handle?.probe()
      if (trouble === 'late') this.#mustRead = true
      ended.reject(unreachable(`the watch is ${trouble}`))
    })
    const abort = () => ended.resolve()
    this.#stop.signal.addEventListener('abort', abort)
    try {
      handle = await this.#client.watch(prefix, prefixEnd, start, listener)
      await ended.promise
    } catch (error) {
      if (!(error instanceof StoreError) || error.code !== 'COMPACTED') throw error
      log('revision %d was compacted; reading a snapshot', start)
      await this.#readNow()
    } finally {
      stopProbes()
      this.#stop.signal.removeEventListener('abort', abort)
      handle?.close()
    }
  }

  /** Delivers a watch response. @throws StoreError if the watch cannot continue */
  #take({ canceled, compacted, reason, events }: WatchAnswer): void {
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
    if (emptied !== undefined) throw unreachable('the topology was deleted from etcd')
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

/** Whether a watch is well: silent is one that says nothing, late one that does not catch up. */
class Pulse {
  readonly #began: number
  #heard: number
  #hasAnswered = false
  /** All is seen that etcd had when the watch began. */
  isCurrent = false
  isOver = false

  constructor(now: number) {
    this.#began = now
    this.#heard = now
  }

  hear(now: number, { created }: WatchAnswer): void {
    this.#heard = now
    if (!created) this.#hasAnswered = true
  }

  /** A member answers no probe (from 3.4.25 and 3.5.8 on) until the watch has come to the present. */
  troubleAt(now: number): 'silent' | 'late' | undefined {
    if (!this.isCurrent || !this.#hasAnswered)
      return now - this.#began > limits.catchUpMs ? 'late' : undefined
    return now - this.#heard > limits.silenceMs + limits.probeMs ? 'silent' : undefined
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
