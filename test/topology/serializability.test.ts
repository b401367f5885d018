/**
 * Commits that do not wait for each other must have the effect of running one at a time. Hosts, of which one compares
 * only the head, contend for a few addresses, tunnel keys and bridges. The committed transactions are then run again
 * in the order of their revisions, and must make the same changes. Without any one comparison, that must fail.
 */
import { randomUUID } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import test from 'ava'
import { releaseAddress, requestAddress, requestPool } from '../../topology/ipam.ts'
import { type Kind, kinds } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import { wideKey } from '../../topology/store/etcd/conflict.ts'
import { headKey } from '../../topology/store/etcd/history.ts'
import type { Comparison, Operation } from '../../topology/store/etcd/message.ts'
import { objectKey } from '../../topology/store/leveldb.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Draft, Reader } from '../../topology/store/store.ts'
import { stageAlone } from '../../topology/store/transaction.ts'
import { scaled, seed } from '../effort.ts'
import { randomOf } from '../lab/random.ts'
import { hostId, ScaleWorld, type Whole } from './scale.ts'

type Work = (draft: Draft) => void
type Txn = readonly [readonly Comparison[], readonly Operation[]]

const hosts = 4
const pools = [0, 1].map((at) => `test_10.${at}.0.0-29`)

/** Returns the seeds of several cases, which follow from the seed of the run. */
function caseSeeds(count: number): readonly number[] {
  const random = randomOf(seed)
  return Array.from({ length: count }, () => random.below(2 ** 30))
}

/** Returns a transaction. Each reads something that another one writes under a different id. */
function chooseWork(random: (below: number) => number): Work {
  const [subnet, last, tunnelKey] = [random(2), 1 + random(6), 1 + random(3)]
  const [pool = '', address] = [pools[subnet], `10.${subnet}.0.${last}`]
  const [bridge, id, host] = [`b${random(2)}`, `p${random(8)}`, hostId(random(hosts))]
  const removePort = (draft: Draft, port: string) => {
    for (const kind of ['binding', 'port'] as const) draft.delete(kind, port)
  }
  const attach: Work = (draft) => {
    const stations = [{ mac: `02:00:00:00:00:0${last}`, addresses: [] }]
    draft.put('port', { id, kind: 'bridge', bridge, adminUp: true, stations })
    draft.put('binding', { id, host, interface: id, tunnelKey })
  }
  const works: readonly Work[] = [
    (draft) => void requestAddress(draft, pool),
    (draft) => void requestAddress(draft, pool, { address, host }),
    (draft) => releaseAddress(draft, pool, address),
    (draft) => releaseAddress(draft, pool, address),
    ...[attach, attach, attach],
    (draft) => removePort(draft, id),
    (draft) => removePort(draft, id),
    (draft) => draft.put('bridge', { id: bridge, adminUp: true }),
    (draft) => {
      for (const port of referrers(draft, 'port', 'bridge', bridge)) removePort(draft, port.id)
      draft.delete('bridge', bridge)
    },
    (draft) => draft.put('chain', { id, name: `${id}-${draft.list('address').length}` }),
    (draft) => draft.put('chain', { id, name: `${id}-has-${draft.list('bridge').length}` }),
  ]
  return works[random(works.length)] ?? attach
}

function copyOf(reader: Reader): Objects {
  const objects = new Objects()
  for (const kind of kinds as readonly Kind[])
    for (const value of reader.list(kind)) objects.set(kind, value)
  return objects
}

/** Commits as versions before host format 8 do. Returns the revision, or undefined after a conflict. */
async function commitAsImport({ store, client }: Whole, work: Work) {
  const writes = stageAlone(copyOf(store), work).map(({ kind, id, value }) =>
    value === undefined
      ? { delete: objectKey(kind, id) }
      : { put: objectKey(kind, id), value: JSON.stringify(value) },
  )
  const { succeeded, revision } = await client.txn(
    [{ key: headKey, modifiedBy: store.etcdRevision }],
    [{ put: headKey, value: randomUUID() }, ...writes],
  )
  return succeeded ? revision : undefined
}

const plain = (changes: readonly Change[]) =>
  changes.map(({ kind, id, value }) => JSON.stringify([kind, id, value])).sort()

/** Returns the number of commits, their changes, and whether a serial run makes the same changes. */
async function contend(caseSeed: number, weaken: (...txn: Txn) => Txn = (...txn) => txn) {
  const world = new ScaleWorld({ hosts, ports: 0, networkPorts: 1, networkHosts: 1 })
  const witness = await world.openWhole(0)
  await world.fill(witness)
  await world.settle(() =>
    witness.store.transact((draft) => {
      for (const at of [0, 1]) requestPool(draft, { space: 'test', subnet: `10.${at}.0.0/29` })
    }),
  )
  const serial = copyOf(witness.store)
  const changesAt = new Map<number, readonly Change[]>()
  witness.store.watch(({ changes }) => changesAt.set(witness.store.etcdRevision, changes))
  const workAt = new Map<number, Work>()
  for (let at = 0; at < hosts; at++) await world.openWhole(at)
  const run = async (whole: Whole, at: number) => {
    const random = randomOf(caseSeed * hosts + at).below
    let work: Work = () => {}
    const send = whole.client.txn.bind(whole.client)
    whole.client.txn = async (...txn) => {
      const sent = work
      // A request that is delayed is based on a revision from several commits ago.
      if (random(3) === 0) await world.clock.sleep(random(15))
      const response = await send(...(at === 0 ? txn : weaken(...txn)))
      if (response.succeeded) workAt.set(response.revision, sent)
      return response
    }
    const commit = async () => (at === 0 ? commitAsImport(whole, work) : whole.store.transact(work))
    for (let left = at === 0 ? 40 : 120; left > 0; left--) {
      await world.clock.sleep(random(at === 0 ? 400 : 40) / 10)
      work = chooseWork(random)
      // Many of the transactions are invalid, because their address or key is taken.
      await commit().catch(() => {})
    }
  }
  await world.settle(() => Promise.all(world.wholes.slice(1).map(run)))
  await world.clock.until(() => false, 100)
  await world.close()
  const isSerial = [...changesAt].every(([revision, changes]) => {
    try {
      const again = stageAlone(serial, workAt.get(revision) ?? (() => {}))
      serial.apply(again)
      return isDeepStrictEqual(plain(again), plain(changes))
    } catch {
      return false
    }
  })
  return { commits: changesAt.size, isSerial, history: [...changesAt.values()].map(plain) }
}

test('concurrent commits have the effect of a serial order, also beside commits that compare only the head', async (t) => {
  t.timeout(120_000)
  for (const [at, caseSeed] of caseSeeds(scaled(20)).entries()) {
    const { commits, isSerial } = await contend(caseSeed)
    t.true(commits > 100, `${commits} commits`)
    t.true(isSerial, `case ${at} of SEED=${seed}`)
  }
})

// Otherwise, the seed of a failed run would not repeat its failure.
test('a seed determines the whole run', async (t) => {
  t.timeout(120_000)
  t.deepEqual(await contend(seed), await contend(seed))
})

const isConflictKey = (key: string) => key < headKey && key !== wideKey
const omit =
  (isOmitted: (comparison: Comparison) => boolean) =>
  (...[compare, operations]: Txn): Txn => [
    compare.filter((comparison) => !isOmitted(comparison)),
    operations,
  ]

const weakenings: Record<string, (...txn: Txn) => Txn> = {
  'the conflict keys': omit(({ key }) => isConflictKey(key)),
  'the key of wide commits': omit(({ key }) => key === wideKey),
  'the value of the head': omit((comparison) => 'above' in comparison),
  'the revision of the head': omit(
    (comparison) => comparison.key === headKey && 'modifiedBy' in comparison,
  ),
  'the wide commit after one that compares only the head': (compare, operations) => {
    const isOfBridge = operations.some((operation) =>
      JSON.stringify(operation).includes('/v1/bridge/'),
    )
    return [
      compare,
      operations.filter((operation) => isOfBridge || Object(operation).put !== wideKey),
    ]
  },
}

for (const [name, weaken] of Object.entries(weakenings))
  test(`the check fails without ${name}`, async (t) => {
    t.timeout(120_000)
    let isSerial = true
    // About a tenth of the cases show the rarest of these faults, and the search ends at the first of them.
    for (const caseSeed of caseSeeds(400)) isSerial &&= (await contend(caseSeed, weaken)).isSerial
    t.false(isSerial, `SEED=${seed}`)
  })

/** Opens hosts that each have their own pool. `allocate` takes and releases an address of a host's pool. */
async function openPools(count: number) {
  const world = new ScaleWorld({ hosts: count, ports: 0, networkPorts: 1, networkHosts: 1 })
  for (let at = 0; at < count; at++) {
    const { store } = await world.openWhole(at)
    const request = { space: 'test', subnet: `10.${at}.0.0/24` }
    await world.settle(() => store.transact((draft) => requestPool(draft, request)))
  }
  await world.clock.until(() => false, 100)
  const allocate = async ({ store }: Whole, at: number) => {
    const pool = `test_10.${at}.0.0-24`
    const { value } = await store.transact((draft) => requestAddress(draft, pool))
    await store.transact((draft) => releaseAddress(draft, pool, value))
  }
  return { world, allocate }
}

test('commits on different networks do not conflict', async (t) => {
  const { world, allocate } = await openPools(5)
  const { refusals } = world.etcd
  await world.settle(() => Promise.all(world.wholes.map(allocate)))
  t.is(world.etcd.refusals, refusals)
  await world.close()
})

test('a commit that reads all addresses gets its turn while the other hosts keep allocating', async (t) => {
  const { world, allocate } = await openPools(12)
  const [reader, ...others] = world.wholes
  let tookMs: number | undefined
  const count = async () => {
    await world.clock.sleep(50)
    const beganMs = world.clock.now()
    await reader?.store
      .transact((draft) =>
        draft.put('chain', { id: 'a', name: `n${draft.list('address').length}` }),
      )
      .finally(() => {
        tookMs = world.clock.now() - beganMs
      })
  }
  const repeat = async (whole: Whole, at: number) => {
    await world.clock.sleep(at / 3)
    while (tookMs === undefined) await allocate(whole, at + 1)
  }
  await world.settle(() => Promise.all([count(), ...others.map(repeat)]))
  t.true(Number(tookMs) < 100, `${tookMs} ms on the virtual clock`)
  await world.close()
})
