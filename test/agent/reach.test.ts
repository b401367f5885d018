/** The part of the topology that the forwarding worker gets, through any sequence of changes. */
import test from 'ava'
import { Reach } from '../../core/worker/reach.ts'
import { deleteCascading } from '../../topology/cascade.ts'
import { TopologyError } from '../../topology/error.ts'
import { referencesOf } from '../../topology/references.ts'
import { nameOf } from '../../topology/store/draft.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Change, Draft, Entry, Store } from '../../topology/store/store.ts'
import { scaled } from '../effort.ts'
import fc from '../fast-check.ts'
import { hostId, ScaleWorld } from '../topology/scale.ts'

/** Follows a store as the worker does. `has` is the worker's copy. */
function follow(store: Store, host: string) {
  const reach = new Reach(store, host)
  const has = new Map<string, unknown>()
  const received: Change[] = []
  const apply = (changes: readonly Change[]) => {
    for (const change of changes) {
      // The compiled address groups count members, so `before` must be what the worker has.
      if (has.get(nameOf(change)) !== change.before)
        throw new Error(`${nameOf(change)} is out of step`)
      if (change.value === undefined) has.delete(nameOf(change))
      else has.set(nameOf(change), change.value)
      received.push(change)
    }
  }
  apply(reach.restart())
  const batches: (() => void)[] = []
  store.watch(({ changes }) => {
    const reached = reach.follow(changes)
    batches.push(() => apply(reached))
  })
  const commit = async (work: (draft: Draft) => void) => {
    await store.transact(work)
    for (const apply of batches.splice(0)) apply()
  }
  return { reach, has, received, apply, commit }
}

const countOf = (has: ReadonlyMap<string, unknown>, kind: string) =>
  [...has.keys()].filter((name) => name.startsWith(`${kind}/`)).length

test('a host gets a network with its first port there, and loses it after its last', async (t) => {
  const world = new ScaleWorld({ hosts: 40, ports: 30, networkPorts: 10, networkHosts: 2 })
  const store = await openMemoryStore()
  await world.fill({ store })
  const host = hostId(39)
  const { reach, has, received, apply, commit } = follow(store, host)
  t.deepEqual(
    ['host', 'port', 'rule'].map((kind) => countOf(has, kind)),
    [40, 0, 0],
  )
  const bridge = store.get('network', world.placeOf(0).network.id)?.bridge ?? ''
  await commit((draft) => {
    draft.put('port', { id: 'own', kind: 'bridge', bridge, adminUp: true })
    draft.put('binding', { id: 'own', host, interface: 'own' })
  })
  t.deepEqual(
    ['endpoint', 'uplink', 'router'].map((kind) => countOf(has, kind)),
    [10, 2, 1],
  )
  received.length = 0
  const other = store.list('endpoint').find(({ id }) => !has.has(`endpoint/${id}`))?.id ?? ''
  await commit((draft) => draft.delete('portActive', other))
  t.deepEqual(received, [])
  apply(reach.include(other))
  t.is(countOf(has, 'endpoint'), 20)
  await commit((draft) => draft.delete('binding', 'own'))
  t.true(reach.mayShrink)
  apply(reach.shrink())
  t.deepEqual(
    ['host', 'port', 'rule'].map((kind) => countOf(has, kind)),
    [40, 0, 0],
  )
})

const edits: readonly ((draft: Draft, a: number, b: number) => void)[] = [
  (draft, a, b) =>
    draft.put('port', { id: `p${a}`, kind: 'bridge', bridge: `b${b}`, adminUp: true }),
  (draft, a, b) => draft.put('binding', { id: `p${a}`, host: `h${b % 2}`, interface: `i${a}` }),
  (draft, a) => draft.delete('binding', `p${a}`),
  (draft, a) => deleteCascading(draft, 'port', `p${a}`),
  (draft, a, b) => draft.put('bridge', { id: `b${a}`, adminUp: true, inboundChain: `c${b}` }),
  (draft, a, b) => {
    const [condition, action] = [
      { srcGroup: { is: `g${b}` } },
      { kind: 'jump', chain: `c${b}` } as const,
    ]
    draft.put('rule', { id: `r${a}`, chain: `c${a}`, position: 1, condition, action })
  },
  (draft, a, b) => draft.put('addressGroup', { id: `g${a}`, addresses: [`10.0.0.${b}`] }),
  (draft, a, b) => draft.put('portGroup', { id: `s${a}`, stateful: b < 2 }),
  (draft, a, b) => {
    const port = draft.get('port', `p${a}`)
    if (port !== undefined) draft.put('port', { ...port, portGroups: [`s${b}`] })
  },
  (draft, a, b) => {
    const [near, far] = [`n${a}`, `f${a}`]
    draft.put('port', { id: near, kind: 'bridge', bridge: `b${a}`, adminUp: true, peer: far })
    const link = { mac: `02:00:00:00:00:0${a}`, addresses: [`10.${a}.0.1/24`], peer: near }
    draft.put('port', { id: far, kind: 'router', router: `x${b % 2}`, adminUp: true, ...link })
  },
]

test('after any changes, the worker has all that a new one would get, with its references', async (t) => {
  const steps = fc.array(fc.tuple(fc.nat(edits.length), fc.nat(3), fc.nat(3)), {
    minLength: 20,
    maxLength: 60,
  })
  const check = fc.asyncProperty(steps, async (all) => {
    const store = await openMemoryStore()
    await store.transact((draft) => {
      for (const at of [0, 1, 2, 3]) {
        draft.put('host', { id: `h${at}`, name: `h${at}` })
        draft.put('bridge', { id: `b${at}`, adminUp: true })
        draft.put('router', { id: `x${at}`, adminUp: true })
        draft.put('chain', { id: `c${at}` })
        draft.put('addressGroup', { id: `g${at}`, addresses: [] })
        draft.put('portGroup', { id: `s${at}`, stateful: false })
        draft.put('port', { id: `p${at}`, kind: 'bridge', bridge: `b${at}`, adminUp: true })
      }
    })
    const { reach, has, apply, commit } = follow(store, 'h0')
    for (const [edit, a, b] of all) {
      if (edit === edits.length) apply(reach.shrink())
      await commit((draft) => edits[edit]?.(draft, a, b)).catch((error) => {
        if (!(error instanceof TopologyError)) throw error
      })
      const fresh = new Reach(store, 'h0').restart()
      for (const change of fresh) t.is(has.get(nameOf(change)), change.value, nameOf(change))
      for (const change of fresh.filter(({ kind }) => kind !== 'binding'))
        for (const target of referencesOf(change as Entry)) t.true(has.has(nameOf(target)))
      if (edit === edits.length) t.is(has.size, fresh.length)
    }
  })
  await fc.assert(check, { numRuns: scaled(100) })
})
