/** The containers that a name in a list matches, and the names by which a suggestion refers to them. */
import test, { type ExecutionContext } from 'ava'
import { limits, Projects } from '../../driver/container/projects.ts'
import { writeNames } from '../../driver/dns/registry.ts'
import { RecentContainers } from '../../policy/recent.ts'
import { completeGroup } from '../../topology/address-group.ts'
import { addressOf } from '../../topology/cidr.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { formatPeer } from '../../topology/policy/entry.ts'
import { referrers } from '../../topology/referrers.ts'
import { nameNeighbor } from '../../traffic/neighbor.ts'
import { spellingsOf } from '../../traffic/neighbor-spelling.ts'
import { hostId } from './agent.ts'
import { ContainerWorld, composeLabels, type Settings, type Short } from './container-world.ts'

const since = '2027-01-01T00:00:00.000Z'

function member(name: string, labels: Short = {}, network = 'red'): Settings {
  const [project = '', service = ''] = name.split('/')
  const all = { ...composeLabels(project, service), ...labels }
  return { labels: all, aliases: [service], networks: { [network]: {} } }
}

async function start(t: ExecutionContext, hasOldHost = false) {
  const world = await ContainerWorld.start(t, { networks: { red: {}, shop_default: {} } })
  const { store } = world
  await store.transact((draft) => {
    if (!hasOldHost) return
    draft.put('host', { id: 'old', name: 'old' })
    draft.put('hostAlive', { id: 'old', since })
  })
  const lookups = { namesOf: () => [], expiredNamesOf: () => [], resolvedBy: () => [] }
  const recent = new RecentContainers(store, lookups)
  return {
    world,
    /** Returns those of some containers that the ingress rules of `db` admit. */
    admitted(...names: string[]) {
      const chain = store.get('port', world.endpointOf('db')?.id)?.outboundChain ?? ''
      const addresses = referrers(store, 'rule', 'chain', chain)
        .flatMap(({ condition }) => store.get('addressGroup', condition?.srcGroup?.is) ?? [])
        .flatMap((group) => completeGroup(store, group).addresses)
      return names.filter((name) =>
        addresses.includes(addressOf(world.endpointOf(name)?.address ?? '')),
      )
    },
    /** Returns the best peer for a container in a list of `db`. */
    spelling(name: string, on = 'red') {
      const [endpoint, other] = ['db', name].map((one) => world.endpointOf(one, on))
      const network = store.get('network', endpoint?.network)
      const ends = { endpoint: endpoint?.id ?? '', other: other?.id, address: '' }
      const neighbor =
        network && nameNeighbor({ recent, selector: world.containers.selector }, network, ends)
      const [peer] = neighbor ? spellingsOf(neighbor).flat() : []
      return peer && formatPeer(peer)
    },
  }
}

test("an image's labels neither join a service nor hide a namesake", async (t) => {
  const { world, admitted, spelling } = await start(t)
  await world.run('forged', { imageLabels: composeLabels('shop', 'app') })
  await world.run('namesake', member('store/app'))
  await world.run('db', member('shop/db', { ingress: 'app:80 shop/app:81' }))
  t.deepEqual(admitted('forged', 'namesake'), ['namesake'])
  t.is(spelling('forged'), 'forged')
})

test('a name keeps its meaning through a reboot at which Docker does not respond', async (t) => {
  const { world, admitted } = await start(t)
  await world.run('job', { ...member('shop/app'), aliases: [] })
  await world.run('namesake', member('store/app'))
  await world.run('db', member('shop/db', { ingress: 'app:80' }))
  t.deepEqual(admitted('job', 'namesake'), ['job'])
  await world.clock.advance(5_000)
  await world.reboot()
  for (const name of ['namesake', 'db', 'job']) await world.start(name)
  t.deepEqual(admitted('job', 'namesake'), ['job'])
})

test('nothing that version 0.3.0 cannot read is stored while it runs', async (t) => {
  const { world, admitted, spelling } = await start(t, true)
  const { store } = world
  const message = /entry shop\/app:80 names a project, which version 0.3.0 on host old cannot read/
  await t.throwsAsync(world.run('label', { labels: { ingress: 'shop/app:80' } }), { message })
  await t.throwsAsync(world.run('option', { networks: { red: { ingress: 'shop/app:80' } } }), {
    message,
  })
  await t.throwsAsync(
    store.transact((draft) => draft.put('policyList', { id: 'base', entries: ['shop/app:80'] })),
    { message },
  )
  await t.throwsAsync(
    store.transact((draft) => {
      for (const network of draft.list('network'))
        draft.put('network', { ...network, options: { 'org.midonet.ingress': 'shop/app:80' } })
    }),
    { message },
  )
  await world.run('own', member('shop/app'))
  await world.run('namesake', member('store/app'))
  await world.run('db', member('shop/db', { ingress: 'app:80' }))
  const stored = [...store.list('endpoint'), ...store.list('dockerName')].flatMap(Object.keys)
  t.deepEqual(
    stored.filter((key) => ['nameScope', 'project', 'otherNames'].includes(key)),
    [],
  )
  t.deepEqual([admitted('own', 'namesake'), spelling('own')], [['own', 'namesake'], 'own'])

  await store.transact((draft) => announceAgent(draft, 'old', since))
  await world.clock.advance(5_000)
  await writeNames({ store, host: hostId }, new Map(), world.containers.records.existing, [])
  t.deepEqual(
    admitted('own', 'namesake'),
    ['own', 'namesake'],
    'a running container stays as it is',
  )
  await world.stop('db')
  await world.start('db')
  t.deepEqual(admitted('own', 'namesake'), ['own'])
})

test('a suggestion names the project of a peer, except within a project on its own network', async (t) => {
  const { world, spelling } = await start(t)
  const own = 'shop_default'
  const networks = { red: {}, [own]: {} }
  await world.run('db', { ...member('shop/db', { observe: 'true' }), networks })
  await world.run('job', { ...member('shop/job'), networks, aliases: [] })
  await world.run('proxy', { ...member('edge/proxy'), networks })
  await world.run('plain', { aliases: ['cache'] })
  await world.run('hidden', { aliases: ['job'] })
  t.deepEqual(
    [
      spelling('job', own),
      spelling('job'),
      spelling('proxy', own),
      spelling('plain'),
      spelling('hidden'),
    ],
    ['job', 'shop/job', 'edge/proxy', 'cache', 'hidden'],
  )
})

test('the record of projects reports its bounds', (t) => {
  const warnings: string[] = []
  const present = () => [{ project: 'p0', name: 'app' }]
  const projects = new Projects({ present, onChange() {}, warn: (what) => warnings.push(what) })
  for (let at = 0; at <= limits.projects; at++) projects.note({ project: `p${at}`, name: 'App' })
  t.deepEqual([projects.servicesOf('p0'), projects.servicesOf('p1')], [['app'], []])
  for (let at = 0; at < limits.services; at++) projects.note({ project: 'p0', name: `s${at}` })
  t.is(projects.servicesOf('p0').length, limits.services)
  t.regex(warnings.join('\n'), /^forgot the services of project p1,.*\n.*write p0\/s255$/)
})
