/**
 * Linearizability of concurrent writes from several hosts while a real etcd has faults. SEED=<seed> repeats
 * the same random choices.
 */

import { setTimeout as delay } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { InvalidObjectError, TopologyError } from '../../../topology/error.ts'
import { releaseAddress, requestAddress, requestPool } from '../../../topology/ipam.ts'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import type { EtcdStore } from '../../../topology/store/etcd/store.ts'
import { seed } from '../../effort.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { clusterFaults } from '../../lab/etcd/etcd-faults.ts'
import { randomOf } from '../../lab/random.ts'
import {
  checkHistory,
  lease,
  type Model,
  Recorder,
  swapRegister,
} from '../../topology/linearizability.ts'
import { waitFor } from '../../wait.ts'

const hosts = 3
const workersPerHost = 2
const registers = ['r0', 'r1', 'r2']

let cluster: EtcdCluster

test.before(async () => {
  cluster = await EtcdCluster.start()
})
test.after.always(() => cluster?.stop())

/** Returns whether validation rejected a transaction, which is then known to have had no effect. */
function isRefused(error: unknown): boolean {
  return error instanceof TopologyError || error instanceof InvalidObjectError
}

class Workers {
  readonly swaps = new Recorder<string, string>()
  readonly leases = new Recorder<'take' | 'release', boolean>()
  isRunning = true
  readonly #pool: string
  readonly #random = randomOf(seed)

  constructor(pool: string) {
    this.#pool = pool
  }

  /** Waits until 60 more swaps have succeeded. */
  async progress(): Promise<void> {
    const done = () => this.swaps.operations.filter(({ output }) => output !== undefined).length
    const target = done() + 60
    await waitFor(`${target} swaps`, done, (count) => count >= target, 60_000)
  }

  async work(store: EtcdStore, name: string): Promise<void> {
    const held = new Set<string>()
    for (let at = 0; this.isRunning; at++) {
      if (this.#random.below(2) === 0) await this.#swap(store, name, `${name}-${at}`)
      else await this.#lease(store, name, held)
      // Without a pause, a host that fails quickly would fill the history with unknown outcomes.
      if (store.problem !== undefined) await delay(50)
      await delay(this.#random.below(8))
    }
  }

  #swap(store: EtcdStore, client: string, value: string): Promise<string | undefined> {
    const id = registers[this.#random.below(registers.length)] ?? ''
    const swap = () =>
      store.transact((draft) => {
        const before = draft.get('bridge', id)?.name ?? ''
        draft.put('bridge', { id, name: value, adminUp: true })
        return before
      })
    return this.swaps.run(client, id, value, async () => (await swap()).value, isRefused)
  }

  async #lease(store: EtcdStore, client: string, held: Set<string>): Promise<void> {
    const [mine] = held
    const isTaking = mine === undefined || (held.size < 3 && this.#random.below(2) === 0)
    const address = isTaking ? `10.1.0.${10 + this.#random.below(8)}` : mine
    if (isTaking && held.has(address)) return
    const act = async () => {
      await store.transact((draft) => {
        if (isTaking) requestAddress(draft, this.#pool, { address })
        else releaseAddress(draft, this.#pool, address)
      })
      return true
    }
    const input = isTaking ? 'take' : 'release'
    const done = await this.leases.run(client, address, input, act, isRefused)
    if (!isTaking) held.delete(address)
    else if (done === true) held.add(address)
  }
}

function checkAll<S, I, O>(t: ExecutionContext, model: Model<S, I, O>, recorder: Recorder<I, O>) {
  for (const [key, history] of recorder.histories()) {
    const verdict = checkHistory(model, history)
    const order = verdict.kind === 'not' ? verdict.order.slice(-3) : []
    const rest =
      verdict.kind === 'not'
        ? history.filter((operation) => !verdict.order.includes(operation))
        : []
    const explained = JSON.stringify({ order, rest: rest.slice(0, 5) })
    t.is(
      verdict.kind,
      'linearizable',
      `${key}, SEED=${seed}, ${history.length} calls: ${explained}`,
    )
  }
}

for (const { what, befall } of clusterFaults)
  test.serial(`objects and addresses are linearizable while ${what}`, async (t) => {
    cluster.wipe()
    const stores = await Promise.all(
      Array.from({ length: hosts }, (_, n) => openEtcdStore(cluster.url, { host: `h${n}` })),
    )
    for (const store of stores) t.teardown(() => store.close())
    const made = await stores[0]?.transact((draft) =>
      requestPool(draft, { space: 'local', subnet: '10.1.0.0/24' }),
    )
    const workers = new Workers(made?.value.id ?? '')
    const all = stores.flatMap((store, host) =>
      Array.from({ length: workersPerHost }, (_, n) => workers.work(store, `h${host}.${n}`)),
    )
    try {
      await workers.progress()
      await befall(cluster)
      await cluster.healthy()
      await workers.progress()
    } finally {
      workers.isRunning = false
    }
    await Promise.all(all)
    const [swaps, leases] = [workers.swaps.operations, workers.leases.operations]
    const unknown = [...swaps, ...leases].filter(({ output }) => output === undefined).length
    t.log({ swaps: swaps.length, leases: leases.length, unknown })
    t.true(leases.length > 0)
    checkAll(t, swapRegister, workers.swaps)
    checkAll(t, lease, workers.leases)
  })
