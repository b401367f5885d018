/** Resuming after a pause, when the host's copy is far behind or from a replaced history. */
import test from 'ava'
import type { EtcdCalls, WatchListener } from '../../topology/store/etcd/client.ts'
import { type Follower, ReplicationLoop } from '../../topology/store/etcd/follow.ts'
import { Guards, headKey, type Origin } from '../../topology/store/etcd/history.ts'
import type { KeyValue, RangeQuery, WatchResponse } from '../../topology/store/etcd/message.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

const alive: WatchResponse = {
  created: false,
  canceled: false,
  compacted: 0,
  reason: '',
  events: [],
}

/** A fake etcd that replays a watch's backlog at a given number of revisions per second. */
class SlowEtcd {
  readonly clock = new VirtualClock()
  readonly revision: number
  readonly perSecond: number
  head = 'now'
  /** The number of snapshots that were read. */
  reads = 0

  constructor(revision: number, perSecond: number) {
    this.revision = revision
    this.perSecond = perSecond
  }

  client(): EtcdCalls {
    return {
      rotate() {},
      close() {},
      grantLease: async () => {},
      renewLease: async () => 10,
      txn: async () => ({ revision: this.revision, succeeded: true, seen: 0 }),
      range: async (query) => this.#range(query),
      watch: async (_key, _end, start, listener) => this.#watch(start, listener),
    }
  }

  #range({ key, end }: RangeQuery) {
    if (key === headKey && end !== undefined) this.reads++
    const head: KeyValue = { key: headKey, value: this.head, modRevision: this.revision - 1 }
    const entries = key === headKey ? [head] : []
    return { cluster: 'a1', revision: this.revision, entries, more: false }
  }

  /** Sends nothing until the watch has caught up, like etcd since 3.4.25 and 3.5.8. */
  #watch(start: number, listener: WatchListener) {
    listener.response({ ...alive, created: true })
    let isSynced = false
    const missed = this.revision - start + 1
    const stop = this.clock.after((missed / this.perSecond) * 1000, () => {
      isSynced = true
      const event = { key: headKey, value: this.head, revision: this.revision - 1 }
      listener.response({ ...alive, events: start < this.revision ? [event] : [] })
    })
    return {
      probe: () => isSynced && listener.response(alive),
      close: stop,
    }
  }
}

/** Replicates from `origin` until the follower is online, for at most a minute. */
async function follow(etcd: SlowEtcd, origin: Origin) {
  let isOnline = false
  const seen = { origin, replaced: 0, outages: 0 }
  const follower: Follower = {
    get origin() {
      return seen.origin
    },
    replace(_entries, at) {
      seen.origin = at
      seen.replaced++
    },
    apply(_events, at) {
      seen.origin = at
    },
    online(is) {
      isOnline = is
      if (!is) seen.outages++
    },
  }
  const following = new ReplicationLoop(etcd.client(), follower, etcd.clock)
  const isWell = await etcd.clock.until(() => isOnline)
  const afterMs = etcd.clock.now()
  // The follower must stay online, so a healthy watch must not time out.
  await etcd.clock.until(() => false, 10_000)
  const closing = following.close()
  await etcd.clock.until(() => false, 1_000)
  await closing
  return { isWell: isWell && isOnline, afterMs, ...seen }
}

const guardsOf = (head: string) => new Guards().replace([{ key: headKey, value: head }])

test('a host that missed a million revisions reads a snapshot', async (t) => {
  const etcd = new SlowEtcd(1_000_000, 10_000)
  const origin = { cluster: 'a1', revision: 10, guards: guardsOf('now') }
  const { isWell, afterMs, replaced } = await follow(etcd, origin)
  t.true(isWell)
  t.true(afterMs < 1_000, `${afterMs} ms`)
  t.is(replaced, 1)
})

test('a watch that does not catch up is replaced with a snapshot', async (t) => {
  // There are few revisions with many keys each, so the lag appears small.
  const etcd = new SlowEtcd(5_000, 100)
  const origin = { cluster: 'a1', revision: 1_000, guards: guardsOf('now') }
  const { isWell, afterMs, replaced } = await follow(etcd, origin)
  t.true(isWell)
  t.true(afterMs < 7_000, `${afterMs} ms`)
  t.is(replaced, 1)
})

test('a watch that catches up within three seconds is used', async (t) => {
  const etcd = new SlowEtcd(4_000, 1_000)
  const origin = { cluster: 'a1', revision: 1_000, guards: guardsOf('now') }
  const { isWell, afterMs, replaced } = await follow(etcd, origin)
  t.true(isWell)
  t.true(afterMs >= 3_000, 'changes are not possible before')
  t.is(replaced, 0)
})

test('a watch does not resume from the same revision of a different history', async (t) => {
  const etcd = new SlowEtcd(100, 10_000)
  const known = { cluster: 'a1', revision: 100, guards: guardsOf('now') }
  t.is((await follow(etcd, known)).replaced, 0)
  const other = new SlowEtcd(100, 10_000)
  t.is((await follow(other, { ...known, guards: guardsOf('before the restore') })).replaced, 1)
  const { guards: _none, ...early } = known
  t.is(
    (await follow(new SlowEtcd(100, 10_000), early)).replaced,
    1,
    'written by an earlier version',
  )
})

test('a stall of the process does not make a watch count as silent', async (t) => {
  const etcd = new SlowEtcd(100, 10_000)
  // Each timer fires five seconds late, as in a process that gets no CPU.
  const every = etcd.clock.every.bind(etcd.clock)
  etcd.clock.every = (ms, run) => every(ms + 5_000, run)
  const known = { cluster: 'a1', revision: 100, guards: guardsOf('now') }
  t.like(await follow(etcd, known), { isWell: true, replaced: 0, outages: 0 })
})
