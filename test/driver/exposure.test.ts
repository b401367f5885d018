/** The decision about all interfaces of a container, from Docker's calls and events to endpoints and links. */
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { migrateStateDirectory } from '../../migrations/state-directory.ts'
import {
  ContainerWorld,
  composeLabels,
  named,
  type Settings,
  type Short,
} from './container-world.ts'

const ofShop = (key: string) => ({
  'com.docker.compose.project': 'shop',
  'com.docker.compose.network': key,
})
const settings = {
  networks: {
    red: {},
    blue: {},
    vault: { ingress: 'none', egress: 'db' },
    half: { ingress: 'none' },
    trial: { observe: 'true' },
  },
  foreign: {
    lan: {},
    shop_front: { labels: ofShop('front') },
    forgotten: { options: named({ egress: 'none' }) },
    mislabelled: { labels: named({ egress: 'none' }) },
  },
}
const none = { egress: 'none' }
const groups = 'security-groups'
const on = (...names: string[]) => Object.fromEntries(names.map((name) => [name, {}]))

type Case = readonly [
  title: string,
  container: Settings,
  /** The refusal, or for each network the filters or the state of the interface. */
  expected: RegExp | Readonly<Record<string, unknown>>,
  problems?: readonly string[],
]

const bypass =
  /cannot apply on lan.*"networks: { lan: { driver: midonet } }".*"labels: { org.midonet.unfiltered: lan }"/
const closed = ['interface-closed']

// biome-ignore format: one case on each line
const cases: readonly Case[] = [
  ['no policy', { networks: on('red', 'lan') }, { red: undefined, lan: 'open' }],
  ['a label and a bridge', { labels: none, networks: on('red', 'lan') }, bypass],
  ['a bridge and a label', { labels: none, networks: on('lan', 'red') }, bypass],
  ['an option and a bridge', { networks: { red: none, lan: {} } }, bypass],
  ['groups and a bridge', { labels: { [groups]: 'web' }, networks: on('red', 'lan') }, bypass],
  ['the default of its first network', { networks: on('vault', 'lan') }, bypass],
  ["an image's list", { imageLabels: none, networks: on('red', 'lan') }, bypass],
  ["an image's any over the default of a bridge", { imageLabels: { egress: 'any' }, networks: on('forgotten', 'red') }, /cannot apply on forgotten/],
  ["an image's exception", { labels: none, imageLabels: { unfiltered: 'lan' }, networks: on('red', 'lan') }, bypass],
  ["an image's observe mode", { labels: none, imageLabels: { observe: 'true' }, networks: on('red', 'lan') }, bypass],
  ['an exception for one of two', { labels: { ...none, unfiltered: 'shop_front' }, networks: on('red', 'shop_front', 'lan') }, /unfiltered: shop_front lan }/],
  ['an exception', { labels: { ...none, unfiltered: 'lan' }, networks: on('red', 'lan') }, { red: { egress: [] }, lan: 'open' }],
  ['an exception by its key', { labels: { ...composeLabels('shop', 'app'), ...none, unfiltered: 'x, front' }, networks: on('red', 'shop_front') }, { red: { egress: [] }, shop_front: 'open' }],
  ['an exception on MidoNet', { labels: { ...none, unfiltered: 'blue' }, networks: on('red', 'blue') }, { red: { egress: [] }, blue: undefined }],
  ['observe mode beside an exception', { labels: { observe: 'true', unfiltered: 'blue' }, networks: { red: { ...none, observe: 'false' }, blue: none } }, { blue: { egress: [], observes: true } }],
  ['a plain any', { labels: { egress: 'any' }, networks: on('red', 'lan') }, { red: { egress: ['any'] }, lan: 'open' }],
  ['observe mode', { labels: { ...none, observe: 'true' }, networks: on('red', 'lan') }, { red: { egress: [], observes: true }, lan: 'open' }],
  ["a network's observe mode", { labels: none, networks: on('trial', 'lan') }, { trial: { egress: [], observes: true }, lan: 'open' }],
  ['a shared proxy', { networks: on('lan', 'vault', 'red') }, { lan: 'open', vault: { ingress: [], egress: ['db'] }, red: undefined }],
  ['only a bridge', { labels: none, networks: on('lan') }, { lan: 'closed' }, closed],
  ['only a bridge, with an invalid list', { labels: { egress: 'http://' }, networks: on('lan') }, { lan: 'closed' }, closed],
  ['only a bridge, with a misspelled label', { labels: { 'midonet.ingress': 'none' }, networks: on('lan') }, { lan: 'closed' }, ['label-invalid', ...closed]],
  ["only a bridge, with the image's list", { imageLabels: none, networks: on('lan') }, { lan: 'open' }],
  ['only a bridge, on purpose', { labels: { ...none, unfiltered: 'lan' }, networks: on('lan') }, { lan: 'open' }],
  ['the default of a bridge', { networks: on('forgotten') }, { forgotten: 'closed' }, closed],
  ['the label of a bridge', { networks: on('mislabelled') }, { mislabelled: 'closed' }, closed],
  ['a default and a second network', { networks: on('vault', 'red') }, { red: { ingress: [], egress: ['db'] } }],
  ['an option on the later network', { networks: { blue: {}, red: none } }, { blue: { egress: [] } }],
  ['two options', { networks: { red: {}, blue: { egress: 'web' }, half: { egress: 'db' } } }, { red: { egress: ['web', 'db'] } }],
  ['a second network with any', { networks: { vault: {}, red: { egress: 'any' } } }, { red: { ingress: [], egress: ['any'] } }],
  ['groups and a second network', { networks: { blue: {}, red: { [groups]: 'web' } } }, { blue: ['web'] }],
  ['groups and half a default', { networks: { red: { [groups]: 'web' }, half: {} } }, /half would bypass the container's security groups.*set org.midonet.egress/],
  ['a list and groups without egress rules', { networks: { vault: {}, blue: { [groups]: 'web' } } }, /blue would bypass the container's egress list/],
]

function stateOf(world: ContainerWorld, name: string, network: string): unknown {
  const isOpen = world.isOpen(name, network)
  return isOpen === undefined ? world.filtersOf(name, network) : isOpen ? 'open' : 'closed'
}

for (const [title, container, expected, problems = []] of cases)
  for (const hasFiles of [true, false])
    test(`interfaces: ${title}, ${hasFiles ? 'with' : 'without'} Docker's directory`, async (t) => {
      const world = await ContainerWorld.start(t, { ...settings, hasFiles })
      await world.create('app', container)
      await world.clock.advance(2_000)
      if (expected instanceof RegExp) await t.throwsAsync(world.start('app'), { message: expected })
      else {
        const states = () =>
          Object.fromEntries(
            Object.keys(expected).map((network) => [network, stateOf(world, 'app', network)]),
          )
        await world.joinAll('app')
        await world.clock.advance(10)
        t.deepEqual(states(), expected, 'before the first process')
        world.finishStart('app')
        for (const step of [async () => {}, () => world.startAgent()]) {
          await step()
          await world.clock.advance(5_000)
          t.deepEqual([states(), await world.codes()], [expected, problems])
        }
      }
      await world.remove('app')
      await world.clock.advance(15_000)
      t.deepEqual(await world.codes(), [])
    })

test('a later network is closed, and opens with the end of the list, also for the next agent', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  await world.run('app', { networks: { red: none, blue: {} } })
  await world.run('other', { networks: on('red', 'lan') })
  await world.connect('app', 'lan')
  await world.clock.advance(10)
  t.deepEqual([world.isOpen('app', 'lan'), world.isOpen('other', 'lan')], [false, true])
  await world.clock.advance(2_000)
  t.like(await world.problems(), [{ code: 'interface-closed', container: 'app', network: 'lan' }])
  await world.startAgent(() => world.disconnect('app', 'red'))
  await world.clock.advance(5_000)
  t.deepEqual([world.isOpen('app', 'lan'), world.filtersOf('app', 'blue')], [true, undefined])
  t.deepEqual(await world.codes(), [])
  await t.throwsAsync(world.connect('app', 'red', none), { message: bypass })
})

test('a list on a later network is in force on the earlier ones with its Join', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  await world.run('app')
  await world.connect('app', 'blue', none)
  t.deepEqual(world.filtersOf('app'), { egress: [] })
  await world.clock.advance(5_000)
  t.deepEqual(world.filtersOf('app'), { egress: [] })
})

test('an agent closes what has started while it was down, and blocks the lookups of the host', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  await world.startAgent(() =>
    world.run('app', { labels: none, networks: on('lan'), lacksProxy: true }),
  )
  await world.clock.advance(2_000)
  t.false(world.isOpen('app', 'lan'))
  await world.codes()
  t.deepEqual(
    world.scripts.map((script) => script.includes('127.0.0.11')),
    [true],
  )
})

test('the DNS proxy of a container counts although a bridge has published its ports first', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  const container = {
    labels: { ...none, unfiltered: 'lan' },
    networks: on('lan', 'red'),
    publishes: true,
  }
  await world.run('app', container)
  t.like(world.endpointOf('app'), { usesDnsProxy: true, policy: { egress: [] } })
  await t.throwsAsync(world.run('bare', { ...container, lacksProxy: true }), {
    message: /add "dns: /,
  })
})

test('a container is refused at boot, while Docker lists no networks', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  await world.run('app', { labels: none })
  await world.run('plain', { networks: on('red', 'lan') })
  await world.run('twice', { labels: none, networks: on('red', 'blue') })
  await world.connect('app', 'lan')
  await world.reboot()
  await t.throwsAsync(world.start('app'), { message: bypass })
  for (const name of ['plain', 'twice']) await t.notThrowsAsync(world.start(name))
})

test('a list in the labels of a MidoNet network refuses its containers', async (t) => {
  const world = await ContainerWorld.start(t)
  world.fake.networks = world.fake.networks.map((network) => ({ ...network, labels: named(none) }))
  await t.throwsAsync(world.run('app'), {
    message: /network red: label org.midonet.egress .*driver_opts/,
  })
})

/** Returns the labels of the service `app` of a project that was created from `files`. */
function fromFiles(files: string, more: Short = {}): Short {
  const source = { 'project.working_dir': '/shop', 'project.config_files': files }
  return composeLabels('shop', 'app', { ...source, ...more })
}

/** Replaces the container of that service, as `docker compose up` does. */
function deployer(world: ContainerWorld) {
  let count = 0
  return async (files: string, labels: Short = {}, more: Settings = {}) => {
    if (count > 0) await world.remove('app')
    const createdMs = Date.now() + ++count * 1_000
    await world.run('app', { createdMs, ...more, labels: { ...fromFiles(files), ...labels } })
    await world.clock.advance(2_000)
  }
}

const lost = {
  message:
    /lacks the egress list .* without b.yaml; run it with -f a.yaml -f b.yaml, .* midonet policy release shop app$/,
}

test('a service keeps its list if a file is left out, and loses it if the same files have none', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  const up = deployer(world)
  await up('a.yaml,b.yaml', none)
  await world.startAgent()
  await t.throwsAsync(up('a.yaml'), lost)
  await t.throwsAsync(up('a.yaml', {}, { imageLabels: { egress: 'any' } }), lost)
  await t.throwsAsync(
    world.run('once', {
      labels: fromFiles('a.yaml', { oneoff: 'True' }),
      createdMs: Date.now() + 9_000,
    }),
    lost,
  )
  await up('a.yaml', {}, { networks: on('lan') })
  t.deepEqual(
    [world.isOpen('app', 'lan'), await world.codes()],
    [false, ['interface-closed', 'service-list-lost']],
  )
  await up('a.yaml,b.yaml,c.yaml')
  t.deepEqual(world.repairs, ['service app of project shop no longer has an egress list'])
  await t.notThrowsAsync(up('a.yaml'))
})

test('a service is released by any, by observe mode and by the command', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  const up = deployer(world)
  for (const labels of [{ egress: 'any' }, { observe: 'true' }]) {
    await up('a.yaml,b.yaml', none)
    await up('a.yaml', labels)
    await t.notThrowsAsync(up('a.yaml'))
  }
  await up('a.yaml,b.yaml', none)
  await up('a.yaml', {}, { networks: on('lan') })
  t.deepEqual(await world.finish(world.containers.release('shop', 'db')), [])
  t.false(world.isOpen('app', 'lan'))
  t.deepEqual(await world.finish(world.containers.release('shop', undefined)), ['app'])
  t.deepEqual([world.isOpen('app', 'lan'), await world.codes()], [true, []])
})

test('neither an image nor a one-off container can get a service refused or released', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  const up = deployer(world)
  const createdMs = Date.now()
  await world.run('forger', { imageLabels: fromFiles('a.yaml,b.yaml'), labels: none, createdMs })
  await world.run('once', {
    labels: { ...fromFiles('a.yaml,b.yaml', { oneoff: 'True' }), ...none },
    createdMs,
  })
  await world.clock.advance(2_000)
  await t.notThrowsAsync(up('a.yaml'))
  await up('a.yaml,b.yaml', none)
  await world.run('releaser', { imageLabels: fromFiles('a.yaml,b.yaml') })
  await world.run('again', { labels: fromFiles('a.yaml,b.yaml', { oneoff: 'True' }) })
  await world.clock.advance(2_000)
  await t.throwsAsync(up('a.yaml'), lost)
})

test('a replica from before the list keeps running, and does not release its service', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  const up = deployer(world)
  await world.run('old', { labels: fromFiles('a.yaml'), createdMs: 1_000 })
  await world.run('older', { labels: fromFiles('a.yaml,b.yaml'), createdMs: 1_000 })
  await up('a.yaml,b.yaml', none)
  await world.startAgent()
  await world.clock.advance(5_000)
  t.deepEqual([world.filtersOf('old'), await world.codes()], [undefined, []])
  await t.throwsAsync(up('a.yaml'), lost)
})

test('a hook gets the labels of its service, or is refused', async (t) => {
  const world = await ContainerWorld.start(t, { ...settings, networks: { red: {}, vault: none } })
  const labels = {
    'com.docker.compose.project': 'shop',
    'com.docker.compose.service': 'app',
    'com.docker.compose.hook': 'pre_start',
  }
  const volumesFrom = ['app']
  await world.create('app', { labels: { ...fromFiles('a.yaml'), ingress: 'none', egress: 'db' } })
  await world.run('hook', { labels, volumesFrom })
  await world.clock.advance(5_000)
  t.deepEqual([world.filtersOf('hook'), await world.codes()], [{ ingress: [], egress: ['db'] }, []])
  const upgrade = { message: /hook of service app.* upgrade Compose to 5.6/ }
  await t.throwsAsync(world.run('bare', { labels, volumesFrom, lacksProxy: true }), upgrade)
  await t.throwsAsync(world.run('alone', { labels }), upgrade)
  await t.throwsAsync(
    world.run('forger', { imageLabels: labels, volumesFrom, networks: on('vault') }),
    upgrade,
  )
  await world.run('bridged', { labels, volumesFrom, networks: on('lan') })
  await world.clock.advance(10)
  t.false(world.isOpen('bridged', 'lan'))
})

test('a hook without the DNS proxy starts while its service is only observed', async (t) => {
  const world = await ContainerWorld.start(t, settings)
  await world.create('app', { labels: { ...fromFiles('a.yaml'), observe: 'true' } })
  const hook = { labels: composeLabels('shop', 'app', { hook: 'pre_start' }), volumesFrom: ['app'] }
  await world.run('bare', { ...hook, lacksProxy: true })
  await world.run('served', hook)
  t.deepEqual([world.filtersOf('bare'), world.filtersOf('served')], [undefined, { observes: true }])
})

test("an image that poses as a service does not get that service's hook refused", async (t) => {
  const world = await ContainerWorld.start(t, settings)
  await world.run('forger', { imageLabels: { ...fromFiles('a.yaml'), ...none } })
  await t.notThrowsAsync(
    world.run('hook', { labels: composeLabels('shop', 'app', { hook: 'pre_start' }) }),
  )
})

test('a Swarm task loses the routing mesh, and is refused if only that could serve its ports', async (t) => {
  const foreign = { mesh: { driver: 'overlay', isIngress: true } }
  const world = await ContainerWorld.start(t, { networks: { red: {}, inner: {} }, foreign })
  await world.store.transact((draft) => {
    for (const { host, ...network } of draft.list('network'))
      draft.put('network', { ...network, swarm: true })
  })
  const service = { id: 's', name: 'web', virtualIps: [], tasks: [], ports: [] }
  const task = { 'com.docker.swarm.service.name': 'web', 'com.docker.swarm.service.id': 's' }
  const nameOf = (slot: number) => `web.${slot}.${'a'.repeat(25)}`
  const run = (slot: number, network: string, labels: Short) =>
    world.run(nameOf(slot), { labels: { ...task, ...labels }, networks: on('mesh', network) })
  await run(1, 'red', none)
  await run(2, 'inner', { ingress: 'none', unfiltered: 'mesh' })
  await t.throwsAsync(run(3, 'inner', { ingress: 'none' }), {
    message: /internal networks.*mode: host.*unfiltered: mesh/,
  })
  world.fake.services = [{ ...service, ports: [{ protocol: 'sctp', hostPort: 9, port: 9 }] }]
  await t.throwsAsync(run(4, 'red', none), { message: /only Docker serves SCTP/ })
  await run(5, 'red', {})
  world.fake.services = [{ ...service, ownLabels: ['org.midonet.egress'] }]
  await t.throwsAsync(run(6, 'red', {}), { message: /move it from deploy.labels/ })
  await world.clock.advance(15_000)
  t.deepEqual(
    [1, 2, 5].map((slot) => world.isOpen(nameOf(slot), 'mesh')),
    [false, true, true],
  )
  t.deepEqual(await world.codes(), [])
})

for (const hasRecords of [true, false])
  test(`containers stay as they are after an upgrade ${hasRecords ? 'until their next start' : 'only with a record'}`, async (t) => {
    const world = await ContainerWorld.start(t, settings)
    const file = join(world.root, 'containers')
    world.isBeforeUpgrade = true
    const containers = { both: on('red', 'lan'), only: on('lan'), second: on('red', 'blue') }
    for (const [name, networks] of Object.entries(containers)) await world.run(name, { networks })
    await world.startAgent(async () => {
      world.relabel('both', { 'midonet.ingress': 'none' })
      world.relabel('only', { ingress: 'none' })
      world.reconfigure('second', { red: { ingress: 'none' }, blue: {} })
      writeFileSync(file, readFileSync(file, 'utf8').replace(',"format":10', ''))
      if (!hasRecords) rmSync(file)
      await migrateStateDirectory(world.root, async () => {})
    })
    const states = () => [
      stateOf(world, 'both', 'red'),
      stateOf(world, 'both', 'lan'),
      stateOf(world, 'only', 'lan'),
      stateOf(world, 'second', 'blue'),
    ]
    await world.clock.advance(5_000)
    await world.startAgent(() => migrateStateDirectory(world.root, async () => {}))
    await world.clock.advance(5_000)
    const strict = ['closed', 'closed', 'closed', { ingress: [] }]
    t.deepEqual(states(), hasRecords ? [undefined, 'open', 'open', undefined] : strict)
    if (!hasRecords) return
    t.deepEqual([...new Set(await world.codes())], ['policy-after-upgrade'])
    await world.stop('only')
    await world.startAgent(() => world.start('only'))
    await world.clock.advance(5_000)
    t.is(
      stateOf(world, 'only', 'lan'),
      'closed',
      'although the clock shows a time before the upgrade',
    )
  })
