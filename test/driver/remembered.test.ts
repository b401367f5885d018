/** Which endpoint options are remembered, restored and replaced. */
import { execFileSync } from 'node:child_process'
import { appendFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { holdEndpoints } from '../../driver/container/decide.ts'
import { lostOptions } from '../../driver/container/remembered.ts'
import { migrateStateDirectory } from '../../migrations/state-directory.ts'
import { fixtureOf } from '../compat/releases.ts'
import { dockerId } from './agent.ts'
import { ContainerWorld, composeLabels, named } from './container-world.ts'

test('an option is lost unless the endpoint sets it or its alternative', (t) => {
  const lists = named({ ingress: 'none', egress: 'db', 'egress-rate': '1mbit' })
  t.deepEqual(lostOptions(lists, {}), lists)
  t.deepEqual(
    lostOptions(lists, named({ egress: 'any', 'egress-rate': 'unlimited' })),
    named({ ingress: 'none' }),
  )
  t.deepEqual(
    lostOptions(lists, named({ 'security-groups': 'web' })),
    named({ 'egress-rate': '1mbit' }),
  )
  t.deepEqual(lostOptions(named({ 'security-groups': 'web' }), named({ ingress: 'any' })), {})
})

for (const hasFiles of [true, false]) {
  const variant = `${hasFiles ? 'with' : 'without'} Docker's directory`

  test(`a list is restored, also by the next agent, until the container is deleted, ${variant}`, async (t) => {
    const world = await ContainerWorld.start(t, { hasFiles })
    await world.run('web', { labels: { egress: 'any' }, networks: { red: { egress: 'db' } } })
    await world.clock.advance(2_000)
    await world.stop('web', { red: {} })
    await world.startAgent()
    await world.start('web')
    t.deepEqual(world.filtersOf('web'), { egress: ['db'] }, 'it takes precedence over the label')
    await world.clock.advance(2_000)
    t.deepEqual(world.repairs, [
      'container web joined red without org.midonet.egress, so its earlier values were restored',
    ])
    await world.remove('web')
    await world.startAgent()
    t.deepEqual(world.containers.records.stored, [])
  })

  test(`the copy of a service gets the options of its Compose file, and no other container does, ${variant}`, async (t) => {
    const world = await ContainerWorld.start(t, { hasFiles })
    const run = async (name: string, hash: string, red = {}, aliases = ['web']) => {
      const labels = composeLabels('shop', 'web', { 'config-hash': hash })
      await world.run(name, { labels, aliases, networks: { red } })
      const filters = world.filtersOf(name)
      await world.clock.advance(2_000)
      await world.remove(name)
      return filters
    }
    await run('shop-web-1', 'a', { egress: 'db' })
    t.deepEqual(await run('shop-web-1', 'a'), { egress: ['db'] })
    t.is(await run('shop-web-1', 'b'), undefined)
    t.is(await run('impostor', 'a'), undefined)
    await run('shop-api-1', 'c', { egress: 'db' }, [])
    t.is(await run('shop-api-1', 'c'), undefined, 'the user has connected the earlier container')
  })
}

test('a container whose options cannot be restored does not start, or stays closed at boot', async (t) => {
  const world = await ContainerWorld.start(t, { hasFiles: false })
  await world.run('app', { networks: { red: { 'security-groups': 'web' } } })
  await world.clock.advance(2_000)
  await world.stop('app', { red: {} })
  await world.store.transact((draft) => draft.delete('chain', 'web'))
  await t.throwsAsync(world.start('app'), { message: /cannot be restored \(security group web/ })
  await world.reboot()
  await world.start('app')
  await world.respond()
  t.deepEqual([world.filtersOf('app'), await world.codes()], ['closed', ['options-lost']])
  await world.store.transact((draft) => draft.put('chain', { id: 'web', name: 'web' }))
  await world.clock.advance(2_000)
  t.deepEqual([world.filtersOf('app'), await world.codes()], [['web'], []])
})

test('a container without a list stays closed on a network that requires one', async (t) => {
  const networks = { red: { 'require-policy': 'true' } }
  const world = await ContainerWorld.start(t, { hasFiles: false, networks })
  world.fake.unreachable = true
  await world.run('plain')
  world.fake.unreachable = false
  await world.respond()
  t.deepEqual([world.filtersOf('plain'), await world.codes()], ['closed', ['label-invalid']])
})

const migrate = ({ root, store }: ContainerWorld) =>
  migrateStateDirectory(root, (ids) => holdEndpoints(store, ids))

test('the driver uses the migrated files of version 0.2.0', async (t) => {
  const line = (value: object) => `${JSON.stringify(value)}\n`
  const declared = { hash: 'a', names: ['shop-web-1'], options: named({ egress: 'db' }) }
  const deleted = { container: 'gone', network: 'red', options: declared.options, declared }
  const prepare = (stateDir: string) => {
    const archive = fixtureOf('5b55d543', 'state.tar.gz')
    execFileSync('tar', [
      '-xzf',
      archive,
      '-C',
      stateDir,
      './container-options',
      './docker-release',
    ])
    appendFileSync(join(stateDir, 'container-options'), line({ ...deleted, deletedMs: Date.now() }))
    writeFileSync(join(stateDir, 'label-origins'), line({ container: 'own', origin: 'user' }))
  }
  const world = await ContainerWorld.start(t, { isSilent: true })
  await world.startAgent(() => {
    prepare(world.root)
    return migrate(world)
  })
  const { records } = world.containers
  t.is(records.release?.version, '20.10.24+dfsg1')
  t.is(records.originOf('own', 'org.midonet.security-groups'), 'user')
  t.deepEqual(
    records.stored.flatMap(({ remembered }) =>
      remembered.map(({ options }) => Object.values(options).join()),
    ),
    [
      'app:80,none',
      'db:80 api.example.com:443 *.example.org:443 10.9.0.0/24:53/udp host:25',
      '@npm db:80 git.example.com:443/tls',
      '10mbit',
      'web',
    ],
  )
  await world.respond()
  await world.run('shop-web-1', { labels: composeLabels('shop', 'web', { 'config-hash': 'a' }) })
  t.deepEqual(world.filtersOf('shop-web-1'), { egress: ['db'] })
})

test('an endpoint that version 0.2.0 has closed is opened when Docker lists its container', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('plain')
  const endpoint = world.endpointOf('plain')
  if (endpoint === undefined) return t.fail()
  world.fake.hang()
  await world.store.transact((draft) =>
    draft.put('endpoint', { ...endpoint, policy: { egress: [] } }),
  )
  const lines = [
    { endpoint: endpoint.id, options: {} },
    { endpoint: dockerId(99), options: {} },
  ]
  writeFileSync(
    join(world.root, 'container-options'),
    lines.map((line) => JSON.stringify(line)).join('\n'),
  )
  await world.startAgent(() => migrate(world))
  t.is(world.filtersOf('plain'), 'closed')
  await world.respond()
  t.deepEqual([world.filtersOf('plain'), await world.codes()], [undefined, []])
})

test('the copy of a service without its alias gets the options of its Compose file', async (t) => {
  const world = await ContainerWorld.start(t)
  const labels = composeLabels('shop', 'web')
  await world.run('web-1', { labels, aliases: ['web-1'], networks: { red: { egress: 'db' } } })
  await world.clock.advance(2_000)
  await world.remove('web-1')
  await world.run('web-1', { labels })
  t.deepEqual(world.filtersOf('web-1'), { egress: ['db'] })
})
