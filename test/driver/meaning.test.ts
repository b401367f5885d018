/** The meaning of plain DNS names for the containers that have started beside an agent of version 0.3.0. */
import test, { type ExecutionContext } from 'ava'
import { findMergeConflicts } from '../../backup/merge.ts'
import { findPolicyDifference } from '../../driver/cni/policy.ts'
import { applyStoredLists } from '../../driver/model/policy/stored-lists.ts'
import { findListProblems } from '../../driver/reconcile/policy-problems.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { referrers } from '../../topology/referrers.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { hostId } from './agent.ts'
import { ContainerWorld, type Settings, type WorldSettings } from './container-world.ts'

const egress = 'a.example:443 b.example:443/tcp'
const since = '2027-01-01T00:00:00.000Z'

async function start(t: ExecutionContext, settings: WorldSettings = {}) {
  const world = await ContainerWorld.start(t, { networks: { red: {}, blue: {} }, ...settings })
  const { store } = world
  await store.transact((draft) => {
    draft.put('host', { id: 'old', name: 'old' })
    draft.put('hostAlive', { id: 'old', since })
    draft.put('policyList', { id: 'base', entries: [] })
  })
  const facts = { networkName: () => undefined, serviceOf: () => undefined }
  return {
    world,
    upgrade: () => store.transact((draft) => announceAgent(draft, 'old', since)),
    /** Returns the server names that a container's rules check. */
    checked(name: string, network?: string) {
      const chain = store.get('port', world.endpointOf(name, network)?.id)?.inboundChain ?? ''
      const rules = referrers(store, 'rule', 'chain', chain)
      return rules.flatMap(({ condition }) => condition?.serverName ?? [])
    },
    codes(name: string) {
      const endpoint = world.endpointOf(name)
      return endpoint && findListProblems(store, endpoint, name, facts).map(({ code }) => code)
    },
    async setList(...entries: string[]) {
      await store.transact((draft) => draft.put('policyList', { id: 'base', entries }))
      await applyStoredLists(store, store.list('endpoint'))
    },
  }
}

const sources: Readonly<Record<string, readonly [Settings, WorldSettings?]>> = {
  'a label': [{ labels: { egress } }],
  "an image's label": [{ imageLabels: { egress } }],
  'an option': [{ networks: { red: { egress } } }],
  "a network's default": [{}, { networks: { red: { egress }, blue: { egress } } }],
  "the host's default": [{}, { defaultEgress: egress.split(' ') }],
}

for (const [source, [settings, around]] of Object.entries(sources))
  test(`${source} keeps its earlier meaning until the next start`, async (t) => {
    const { world, upgrade, checked, codes } = await start(t, around)
    await world.run('app', settings)
    t.deepEqual(world.filtersOf('app'), { egress: ['a.example:443', 'b.example:443'] })
    t.notRegex(JSON.stringify(world.endpointOf('app')), /checksNames|\/tcp/)
    t.deepEqual([checked('app'), codes('app')], [[], ['server-name-unchecked']])

    await upgrade()
    const before = world.endpointOf('app')
    await world.startAgent()
    await world.clock.advance(5_000)
    t.deepEqual(world.endpointOf('app'), before)
    await world.connect('app', 'blue')
    await world.clock.advance(5_000)
    t.deepEqual([checked('app'), checked('app', 'blue')], [[], []])
    t.deepEqual(codes('app'), ['policy-after-upgrade'])
    t.deepEqual(await world.codes(), [])

    await world.stop('app')
    await world.start('app')
    await world.clock.advance(5_000)
    t.deepEqual([checked('app'), checked('app', 'blue')], [['a.example'], ['a.example']])
    t.deepEqual(codes('app'), [])
  })

test('a stored list has the meaning of each container, and no entry that a host rejects', async (t) => {
  const { world, upgrade, checked, setList } = await start(t)
  await world.run('old', { labels: { egress: '@base' } })
  await t.throwsAsync(setList('b.example:443/tcp'), {
    message:
      /0\.3\.0 on host old cannot read; upgrade all hosts first, or .* write b\.example:443$/,
  })
  await setList('b.example/tcp')
  await upgrade()
  await world.run('new', { labels: { egress: '@base' } })
  await setList(...egress.split(' '))
  t.deepEqual([checked('old'), checked('new')], [[], ['a.example']])
})

test("an image's /tcp exceeds a plain default, but closes no running container", async (t) => {
  const { world, upgrade } = await start(t, { defaultEgress: ['a.example:443'] })
  await world.run('app', { imageLabels: { egress: 'a.example:443/tcp' } })
  await upgrade()
  await world.startAgent()
  await world.clock.advance(5_000)
  t.deepEqual(world.filtersOf('app'), { egress: ['a.example:443'] })
  await world.stop('app')
  await t.throwsAsync(world.start('app'), { message: /"a.example:443\/tcp" would allow more/ })
})

test('an earlier agent that returns does not end the checks of a running container', async (t) => {
  const { world, upgrade, checked } = await start(t)
  await upgrade()
  await world.run('app', { labels: { egress } })
  await world.store.transact((draft) => draft.delete('hostFormat', 'old'))
  await world.startAgent()
  await world.connect('app', 'blue')
  await world.clock.advance(5_000)
  t.true(checked('app').includes('a.example'))
  t.notRegex(JSON.stringify(world.endpointOf('app', 'blue')), /checksNames|\/tcp/)
})

test("the record of this host's previous agent does not count", async (t) => {
  const { world, upgrade, checked } = await start(t)
  await upgrade()
  await world.store.transact((draft) => draft.put('hostAlive', { id: hostId, since }))
  await world.run('app', { labels: { egress } })
  t.deepEqual(checked('app'), ['a.example'])
})

test("CNI's CHECK accepts the earlier spelling of a list", async (t) => {
  const { world } = await start(t)
  await world.run('app', { labels: { egress } })
  const endpoint = world.endpointOf('app')
  t.is(endpoint ? findPolicyDifference(endpoint, { egress: egress.split(' ') }) : '', undefined)
})

test('a host with checking containers does not join a cluster that cannot read them', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('app', { labels: { egress } })
  const cluster = await openMemoryStore()
  t.teardown(() => cluster.close())
  await cluster.transact((draft) => {
    draft.put('host', { id: 'old', name: 'old' })
    draft.put('hostAlive', { id: 'old', since })
  })
  const conflicts = async () => (await findMergeConflicts(cluster, world.store, hostId)).join()
  t.regex(await conflicts(), /on host old cannot read; upgrade all hosts first, or stop its/)
  await cluster.transact((draft) => announceAgent(draft, 'old', since))
  t.is(await conflicts(), '')
})
