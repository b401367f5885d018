/** The write-back of several hosts from their replicas into a store that was restored from a backup. */
import test, { type ExecutionContext } from 'ava'
import { followHostState } from '../../cluster/hosts/host-state.ts'
import { removeHost } from '../../cluster/hosts/removal.ts'
import { HostWriteBack } from '../../cluster/hosts/write-back.ts'
import type { Link } from '../../datapath/link.ts'
import { linkNames } from '../../driver/model/endpoint/link-names.ts'
import { deleteNetwork } from '../../driver/model/network/network.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { completeGroup } from '../../topology/address-group.ts'
import { kinds } from '../../topology/model.ts'
import { awaitedHosts } from '../../topology/recovery.ts'
import { referrers } from '../../topology/referrers.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Draft, Reader, Store } from '../../topology/store/store.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { seed } from '../effort.ts'
import { randomOf } from '../lab/random.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { addContainer, addHost, addNetwork, idOf, removeContainer } from './cluster-world.ts'

const hosts = ['h1', 'h2', 'h3'] as const

function copyOf(reader: Reader): Reader {
  const objects = new Objects()
  for (const kind of kinds) for (const value of reader.list(kind)) objects.set(kind, value)
  return objects
}

/** Three hosts with the network `shop`. `restore` returns a new store with the content of the last `backUp`. */
async function cluster() {
  const live = await openMemoryStore()
  await live.transact((draft) => {
    draft.put('chain', { id: 'guard', name: 'guard' })
    for (const host of hosts) addHost(draft, host)
    for (const host of hosts) addNetwork(draft, host, 'shop', 3)
  })
  let backup = exportText(live)
  const find = (name: string) =>
    live.list('endpoint').some(({ id }) => linkNames(id).host === name)
      ? ({ name, peerElsewhere: true } as Link)
      : undefined
  return {
    live,
    change: <T>(work: (draft: Draft) => T) => live.transact(work),
    backUp: () => {
      backup = exportText(live)
    },
    async restore() {
      const store = await openMemoryStore()
      await importText(store, backup)
      return store
    },
    async writeBack(store: Store, host: string, replica: Reader = live) {
      const writeBack = new HostWriteBack(host, { find })
      await writeBack.run(replica, store)
      return writeBack
    },
  }
}

/** Returns what forwarding and the allocation of addresses depend on. */
function stateOf(reader: Reader) {
  const ofEndpoints = reader.list('endpoint').map(({ id }) => reader.get('port', id))
  return {
    ...Object.fromEntries(
      (['host', 'zoneMember', 'endpoint', 'binding', 'dockerName', 'chain', 'rule'] as const).map(
        (kind) => [kind, reader.list(kind)],
      ),
    ),
    ofEndpoints,
    networks: reader
      .list('network')
      .filter(({ id }) => referrers(reader, 'endpoint', 'network', id).length > 0),
    groups: reader
      .list('addressGroup')
      .map((group) => [group.id, completeGroup(reader, group).addresses.toSorted()]),
    addresses: reader.list('address').map(({ id, gateway, host }) => [id, gateway || host]),
  }
}

function follow(t: ExecutionContext, store: Store, hostId: string, waitMs?: number) {
  const links = { list: () => [], setDown() {} }
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  followHostState(scope, { store, hostId, links, waitMs })
  /** Returns the problems after `ms`. */
  return async (ms = 0) => {
    await clock.advance(ms)
    return codesOf(scope)
  }
}

test.before(() => {
  // Each write-back logs its result.
  const print = console.error
  console.error = (...words) =>
    /store was restored|cannot write .* back/.test(String(words[0])) || print(...words)
})

test('after any history, the hosts bring a restored store to the state of their containers', async (t) => {
  const { below } = randomOf(seed)
  const plans = [{}, { securityGroups: ['guard'] }, { policy: { ingress: ['c1', 'c7', 'c15'] } }]
  for (let round = 0; round < 25; round++) {
    const { live, change, backUp, restore, writeBack } = await cluster()
    const running: string[] = []
    const networks = new Set(hosts.map((host) => `${host} shop`))
    const backupAt = below(30)
    const stopAt = below(40)
    // The agent of h3 stops at some time, so its replica may even be older than the backup.
    let stopped: Reader | undefined
    for (let step = 0; step < 40; step++) {
      if (step === backupAt) backUp()
      if (step === stopAt) stopped = copyOf(live)
      const host = hosts[below(stopped === undefined ? 3 : 2)] ?? ''
      const third = 3 + below(3)
      const plan = plans[below(3)]
      const on = third === 3 ? 'shop' : `net${third}`
      const own = running.filter((name) => live.get('endpoint', idOf(name))?.host === host)
      const gone = below(3) === 0 ? own[below(own.length + 1)] : undefined
      await change((draft) => {
        if (gone !== undefined) return removeContainer(draft, gone)
        if (!networks.has(`${host} ${on}`)) addNetwork(draft, host, on, third)
        addContainer(draft, [host, on, `c${step}`], plan)
      })
      if (gone === undefined) networks.add(`${host} ${on}`)
      running.push(`c${step}`)
    }
    const store = await restore()
    const first = below(3)
    const all = [...hosts.slice(first), ...hosts.slice(0, first)].map((host) => async () => {
      const { problems } = await writeBack(store, host, host === 'h3' ? stopped : live)
      t.deepEqual(problems, [])
    })
    if (below(2) === 0) await Promise.all(all.map((run) => run()))
    else for (const run of all) await run()
    t.deepEqual(stateOf(store), stateOf(live), `round ${round}, SEED=${seed}`)
    t.deepEqual(awaitedHosts(store), [])
  }
})

test('no address is allocated until the hosts have written back, are removed, or time is up', async (t) => {
  const { live, change, restore, writeBack } = await cluster()
  const { value: taken } = await change((draft) => addContainer(draft, ['h3', 'shop', 'old']))
  const store = await restore()
  const start = () => store.transact((draft) => addContainer(draft, ['h1', 'shop', 'new']))
  await writeBack(store, 'h1')
  await t.throwsAsync(start, { code: 'RECOVERING', message: /until h2, h3 have/ })
  await removeHost(store, 'h2')
  await t.throwsAsync(start, { message: /until h3 have/ })
  const codes = follow(t, store, 'h1', 100)
  t.deepEqual(await codes(99), ['store-awaits-hosts'])
  t.deepEqual(await codes(1), [])
  t.not((await start()).value, taken)
  // The late host brings neither the removed host nor the wait back.
  await writeBack(store, 'h3', live)
  t.deepEqual([store.get('host', 'h2'), awaitedHosts(store)], [undefined, []])
})

test('an address that was given away after the wait is reported, and stays with its holder', async (t) => {
  const { live, change, restore, writeBack } = await cluster()
  const early = copyOf(live)
  await change((draft) => addContainer(draft, ['h3', 'shop', 'old']))
  const store = await restore()
  await writeBack(store, 'h1', early)
  t.deepEqual(await follow(t, store, 'h1', 50)(50), [])
  await store.transact((draft) => addContainer(draft, ['h1', 'shop', 'new']))
  const { problems } = await writeBack(store, 'h3')
  t.like(problems, [{ code: 'write-back-failed', container: 'old' }])
  const owners = store.list('address').flatMap(({ gateway, host }) => (gateway ? [] : [host]))
  t.deepEqual([store.list('endpoint').map(({ id }) => id), owners], [[idOf('new')], ['h1']])
})

test('a security group that the backup lacks allows nothing until it is created again', async (t) => {
  const { change, restore, writeBack } = await cluster()
  await change((draft) => {
    draft.put('chain', { id: 'late', name: 'late' })
    addContainer(draft, ['h1', 'shop', 'web'], { securityGroups: ['guard', 'late'] })
  })
  const store = await restore()
  for (const host of hosts) await writeBack(store, host)
  const actions = () =>
    referrers(store, 'rule', 'chain', `${idOf('web')}-to`)
      .slice(3)
      .map(({ action }) => (action.kind === 'jump' ? action.chain : action.kind))
  const codes = follow(t, store, 'h1')
  t.deepEqual(await codes(), ['security-group-lost'])
  t.deepEqual(actions(), ['guard', 'drop'])
  await store.transact((draft) => draft.put('chain', { id: 'again', name: 'late' }))
  t.deepEqual([await codes(), actions()], [[], ['guard', 'again', 'drop']])
})

test('a host that was removed after the backup is removed again, and writes nothing', async (t) => {
  const { live, change, backUp, restore, writeBack } = await cluster()
  await change((draft) => addContainer(draft, ['h3', 'shop', 'old']))
  backUp()
  const before = copyOf(live)
  await removeHost(live, 'h3', { force: true })
  const store = await restore()
  for (const host of ['h1', 'h2']) await writeBack(store, host)
  t.deepEqual([stateOf(store), awaitedHosts(store)], [stateOf(live), []])
  t.false(new HostWriteBack('h3', { find: () => undefined }).isNeeded(before, store, true))
  await t.throwsAsync(
    store.transact((draft) => addNetwork(draft, 'h3', 'new', 9)),
    { message: /h3 was removed.*midonet host admit/ },
  )
})

test('a host that moves to another cluster brings only its own objects', async (t) => {
  const { change, writeBack } = await cluster()
  for (const host of hosts) await change((draft) => addContainer(draft, [host, 'shop', host]))
  const other = await openMemoryStore()
  await other.transact((draft) => addHost(draft, 'h9'))
  await writeBack(other, 'h1')
  t.deepEqual(
    [other.list('host').map(({ id }) => id), other.list('endpoint').map(({ host }) => host)],
    [['h1', 'h9'], ['h1']],
  )
})

test('a network that was created again keeps its new devices, unless the old ones are configured', async (t) => {
  for (const isConfigured of [false, true]) {
    const { live, change, backUp, restore, writeBack } = await cluster()
    const old = live.list('router')[0] ?? { id: '', adminUp: true }
    if (isConfigured)
      await change((draft) => draft.put('router', { ...old, inboundChain: 'guard' }))
    backUp()
    await change((draft) => {
      draft.put('router', old)
      for (const { id } of draft.list('network')) deleteNetwork(draft, id)
      for (const host of hosts) addNetwork(draft, host, 'shop', 3, 'shop2')
      for (const host of hosts) addContainer(draft, [host, 'shop2', host])
    })
    const store = await restore()
    for (const host of hosts) t.deepEqual((await writeBack(store, host)).problems, [])
    t.deepEqual(store.list('endpoint'), live.list('endpoint'))
    const wanted = isConfigured ? old.id : live.list('router')[0]?.id
    t.deepEqual(
      store.list('network').map(({ router }) => router),
      hosts.map(() => wanted),
    )
  }
})

test('a host whose certificate is revoked stops every port that it can, and reports the others', async (t) => {
  const { live: store } = await cluster()
  const names = ['mn00000000000', 'mn0123456789a', 'eth0']
  const all = names.map((name) => ({ name, up: true, peerElsewhere: true }) as Link)
  const stopped = new Set<string>()
  const setDown = (name: string) => {
    if (name === names[0]) throw new Error('the kernel refuses')
    stopped.add(name)
  }
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const member = { isRevoked: false, changes: new Emitter() }
  followHostState(scope, { store, hostId: 'h1', links: { list: () => all, setDown }, member })
  await clock.advance(60_000)
  t.deepEqual([stopped.size, scope.counters.get('host-state')?.passes], [0, 1])
  member.isRevoked = true
  member.changes.emit()
  await clock.advance(2_000)
  t.deepEqual([[...stopped], await codesOf(scope)], [['mn0123456789a'], ['task-failed']])
})
