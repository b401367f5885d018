/** The identification of a joining container while Docker responds, starts or fails. */
import { cpSync, mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { findEndpointName } from '../../driver/container/directory.ts'
import { ContainerWorld } from './container-world.ts'

const listed = { labels: { egress: 'db' } }
const list = { egress: ['db'] }

test('a Join asks Docker for its container once, and stores its aliases with its filters', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('db', { aliases: ['postgres'] })
  await world.create('app', { labels: { egress: 'postgres' }, aliases: ['api'] })
  await world.clock.advance(5_000)
  world.fake.requests.length = 0
  await world.start('app')
  t.deepEqual(world.fake.requests, ['ownerOf'])
  const names = (name: string) =>
    world.store.get('dockerName', world.endpointOf(name)?.id ?? '')?.names
  t.deepEqual(
    [names('app')?.slice(0, 2), names('db')?.slice(0, 2)],
    [
      ['app', 'api'],
      ['db', 'postgres'],
    ],
  )
})

test('at boot, the files identify each container without a wait', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('app', listed)
  await world.run('plain')
  await world.reboot()
  const startMs = world.clock.now()
  for (const name of ['app', 'plain']) await world.start(name)
  t.deepEqual([world.filtersOf('app'), world.filtersOf('plain')], [list, undefined])
  t.true(world.clock.now() - startMs < 1_000)
})

test('at boot without the files, endpoints are closed only if a container has a filter that they may lack', async (t) => {
  const world = await ContainerWorld.start(t, { hasFiles: false })
  await world.run('plain')
  await world.run('limited', { networks: { red: { 'egress-rate': '1mbit' } } })
  await world.clock.advance(2_000)
  await world.reboot()
  await world.start('plain')
  t.is(world.filtersOf('plain'), undefined)
  await world.respond()
  await world.run('app', listed)
  await world.reboot()
  for (const name of ['app', 'plain']) await world.start(name)
  await world.clock.advance(20_000)
  t.deepEqual([world.filtersOf('app'), world.filtersOf('plain')], ['closed', 'closed'])
  t.true((await world.codes()).includes('options-pending'))
  await world.respond()
  t.deepEqual([world.filtersOf('app'), world.filtersOf('plain')], [list, undefined])
  t.deepEqual(await world.codes(), [])
})

test('a copy of the data directory that Docker has left opens nothing', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('app', { networks: { red: { egress: 'none' } } })
  await world.stop('app')
  cpSync(join(world.root, '/var/lib/docker'), join(world.root, '/ssd'), { recursive: true })
  world.fake.rootDir = '/ssd'
  await world.stop('app', { red: {} })
  await world.reboot()
  await world.start('app')
  t.is(world.filtersOf('app'), 'closed')
  await world.respond()
  t.deepEqual(world.filtersOf('app'), { egress: [] })
  await world.reboot()
  await world.start('app')
  t.deepEqual(world.filtersOf('app'), { egress: [] }, 'the next boot knows the new location')
})

for (const fault of ['fails', 'hangs'] as const)
  for (const hasNewAgent of [false, true])
    test(`a new container is closed while a running Docker ${fault}${hasNewAgent ? ' for a new agent' : ''}`, async (t) => {
      const world = await ContainerWorld.start(t, { hasFiles: false })
      if (fault === 'fails') world.fake.unreachable = true
      else world.fake.hang()
      world.fake.endStreams()
      if (hasNewAgent) await world.startAgent()
      await world.run('app', listed)
      await world.run('plain')
      await world.run('invalid', { labels: { egress: 'http://db' } })
      await world.clock.advance(20_000)
      const filters = () => ['app', 'plain', 'invalid'].map((name) => world.filtersOf(name))
      t.deepEqual(filters(), ['closed', 'closed', 'closed'])
      t.true((await world.codes()).includes('label-pending'))
      world.fake.unreachable = false
      await world.respond()
      t.deepEqual(filters(), [list, undefined, 'closed'])
      await world.clock.advance(20_000)
      t.deepEqual(await world.codes(), ['label-invalid'])
    })

test("a closed endpoint gets its own options and the host's default from the next agent", async (t) => {
  const world = await ContainerWorld.start(t, { hasFiles: false, defaultEgress: ['web'] })
  world.fake.unreachable = true
  await world.run('app', { networks: { red: { ingress: 'db' } } })
  await world.startAgent()
  world.fake.unreachable = false
  await world.respond()
  t.deepEqual(world.filtersOf('app'), { ingress: ['db'], egress: ['web'] })
})

test("a closed endpoint passes no entry of its network's default to the container's other networks", async (t) => {
  const networks = { red: {}, blue: { egress: 'internet' } }
  const world = await ContainerWorld.start(t, { hasFiles: false, networks })
  await world.create('app', { labels: { egress: 'none' }, networks: { red: {}, blue: {} } })
  let joins = 0
  await world.start('app', async () => {
    world.fake.unreachable = ++joins === 2
  })
  t.deepEqual([world.filtersOf('app'), world.filtersOf('app', 'blue')], [{ egress: [] }, 'closed'])
  t.deepEqual(
    world.store.list('rule').filter(({ action }) => action.kind === 'jump'),
    [],
  )
})

test('an agent that starts between CreateEndpoint and Join applies both the options and the labels', async (t) => {
  for (const hasFiles of [true, false]) {
    const world = await ContainerWorld.start(t, { hasFiles })
    await world.create('app', { ...listed, networks: { red: { ingress: 'web' } } })
    await world.start('app', () => world.startAgent())
    const both = { ingress: ['web'], ...list }
    t.deepEqual(world.filtersOf('app'), hasFiles ? both : 'closed')
    await world.clock.advance(3_000)
    t.deepEqual(world.filtersOf('app'), both)
  }
})

test('an agent that has never had access to Docker closes nothing, and reports that labels have no effect', async (t) => {
  const world = await ContainerWorld.start(t, { hasFiles: false })
  world.fake.isInstalled = false
  await world.startAgent()
  await world.run('app', listed)
  t.is(world.filtersOf('app'), undefined)
  t.true((await world.codes()).includes('label-unavailable'))
})

test('a labelled container starts only once its record is on disk', async (t) => {
  const world = await ContainerWorld.start(t)
  const draft = join(world.root, 'containers.new')
  mkdirSync(draft)
  await t.throwsAsync(world.run('app', listed), { code: 'NOT_READY' })
  await world.run('plain')
  t.deepEqual(await world.codes(), ['file-write-failed'])
  rmSync(draft, { recursive: true })
  await world.clock.advance(6_000)
  await world.start('app')
  t.deepEqual([world.filtersOf('app'), await world.codes()], [list, []])
})

test("only intact records in Docker's database that agree name an endpoint", (t) => {
  const record = (json: string) => `docker/network/v1.0/endpoint/n/e/${'\0'.repeat(8)}${json}\0`
  const nameIn = (...records: string[]) => findEndpointName(Buffer.from(records.join('')), 'n', 'e')
  const web = record('{"generic":{"name":"x","k":"}\\""},"id":"e","name":"web"}')
  const torn = record('{"id":"e","na\0\0\0me":"db"}')
  t.is(nameIn(torn, web, web), 'web')
  t.is(nameIn(web.slice(0, -1), web.replace('/e/', '/f/')), 'web', 'the next key follows at once')
  t.is(nameIn(web, record('{"id":"e","name":"db"}')), undefined)
  for (const other of [torn, record('{"id":"f","name":"db"}'), record('{"id":"e"'), ''])
    t.is(nameIn(other), undefined)
})
