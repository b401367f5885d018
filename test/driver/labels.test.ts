/** The rules of container labels, from Docker's calls to the stored endpoint. */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { meantLabel } from '../../driver/container/label-keys.ts'
import { findUncovered } from '../../topology/policy/cover.ts'
import { contents } from './agent.ts'
import {
  ContainerWorld,
  composeLabels,
  type Settings,
  type WorldSettings,
} from './container-world.ts'

type Case = readonly [
  title: string,
  world: WorldSettings,
  container: Settings,
  /** The filters on `red`, or the refusal of the start. */
  expected: unknown,
  problems?: readonly string[],
]

const defaults = (red: Record<string, string>) => ({ networks: { red } })
const groups = 'security-groups'
const widens = /label org.midonet.egress comes from the image, and its entry/

// biome-ignore format: one case on each line
const cases: readonly Case[] = [
  ['lists', {}, { labels: { ingress: 'web:80', egress: 'none' } }, { ingress: ['web:80'], egress: [] }],
  ['observe mode', {}, { labels: { observe: 'true' } }, { observes: true }],
  ['a label over a default', defaults({ egress: 'none', ingress: 'none' }), { labels: { egress: 'db' } }, { ingress: [], egress: ['db'] }],
  ['a label over the default of the host', { defaultEgress: [] }, { labels: { egress: 'any' }, lacksProxy: true }, { egress: ['any'] }],
  ['the end of observe mode', defaults({ observe: 'true' }), { labels: { observe: 'false', egress: 'db' } }, { egress: ['db'] }],
  ['an option over one label', {}, { labels: { ingress: 'none', egress: 'db' }, networks: { red: { ingress: 'web' } } }, { ingress: ['web'], egress: ['db'] }],
  ['a required policy', defaults({ 'require-policy': 'true' }), { labels: { ingress: 'none' } }, { ingress: [] }],
  ['an invalid entry', {}, { labels: { egress: 'https://example.com' } }, /label org.midonet.egress: invalid entry .*write example.com:443/],
  ['an invalid label behind an option', {}, { labels: { egress: '' }, networks: { red: { egress: 'db' } } }, /the list is empty/],
  ['an invalid flag', {}, { labels: { observe: 'yes' } }, /label org.midonet.observe must be true or false/],
  ['an unknown stored list', {}, { labels: { egress: '@npm' } }, /no stored list is named npm/],
  ['a list without the proxy', {}, { labels: { egress: 'db' }, lacksProxy: true }, /add "dns: 169.254.0.53"/],
  ['a misspelled key', {}, { labels: { egres: 'none' } }, /unknown label "org.midonet.egres"; did you mean org.midonet.egress/],
  ['a misspelled prefix', {}, { labels: { 'com.midonet.egress': 'none' } }, /unknown label "com.midonet.egress"; did you mean org.midonet.egress/],
  ['an option as a label', {}, { labels: { 'egress-rate': '1mbit' } }, undefined, ['label-unknown']],
  ["an image's misspelled key", {}, { imageLabels: { egres: 'none' } }, undefined, ['label-unknown']],
  ["an image's list without a default", {}, { imageLabels: { egress: 'db' } }, { egress: ['db'] }],
  ["an image's list within the default", defaults({ egress: 'any:443 db' }), { imageLabels: { egress: 'example.com:443 db:5432' } }, { egress: ['example.com:443', 'db:5432'] }],
  ["an image's list beyond the default", defaults({ egress: 'none' }), { imageLabels: { egress: 'any' } }, widens],
  ["an image's list beyond the host's default", { defaultEgress: ['db'] }, { imageLabels: { egress: 'db web' } }, widens],
  ["a user's label over the image's", defaults({ egress: 'none' }), { imageLabels: { egress: 'any' }, labels: { egress: 'db' } }, { egress: ['db'] }],
  ["an option over the image's invalid list", {}, { imageLabels: { egress: '' }, networks: { red: { egress: 'db' } } }, { egress: ['db'] }],
  ["an image's list where a policy is required", defaults({ 'require-policy': 'true' }), { imageLabels: { egress: 'none' } }, /has no list of its own/],
  ["an image's list without the proxy", {}, { imageLabels: { egress: 'db' }, lacksProxy: true }, /the image's label org.midonet.egress requires/],
  ["an image's observe mode", defaults({ egress: 'none' }), { imageLabels: { observe: 'true' } }, { egress: [] }, ['label-from-image']],
  ['groups', {}, { labels: { [groups]: 'web+db' } }, ['web', 'db']],
  ["groups in place of the host's default", { defaultEgress: [] }, { labels: { [groups]: 'web' }, lacksProxy: true }, ['web']],
  ['a missing group', {}, { labels: { [groups]: 'missing' } }, [], ['security-group-missing']],
  ['an invalid group', {}, { labels: { [groups]: '***' } }, /invalid group names/],
  ['an option over the groups', {}, { labels: { [groups]: 'web' }, networks: { red: { [groups]: 'db' } } }, ['db']],
  ['groups beside a default', defaults({ ingress: 'none' }), { labels: { [groups]: 'web' } }, /cannot have security groups together/],
  ["an image's groups beside one default", defaults({ egress: 'none' }), { imageLabels: { [groups]: 'web' } }, 'closed', ['label-from-image']],
  ["an image's groups beside both defaults", defaults({ ingress: 'none', egress: 'none' }), { imageLabels: { [groups]: 'web' } }, { ingress: [], egress: [] }, ['label-with-policy']],
  ["an image's open network", defaults({ egress: 'none' }), { imageLabels: { unfiltered: 'red', ingress: 'none' } }, { ingress: [], egress: [] }, ['label-from-image']],
  ['groups beside a list', {}, { labels: { [groups]: 'web', ingress: 'none' } }, /cannot have security groups together/],
  ['a list beside the option of groups', {}, { labels: { ingress: 'none' }, networks: { red: { [groups]: 'db' } } }, /cannot have security groups together/],
  ["an image's groups", {}, { imageLabels: { [groups]: 'web' } }, 'closed', ['label-from-image']],
  ["an image's groups without the proxy that the host's default needs", { defaultEgress: [] }, { imageLabels: { [groups]: 'web' }, lacksProxy: true }, /default egress list/],
]

for (const [title, settings, container, expected, problems = []] of cases)
  for (const hasFiles of [true, false])
    test(`labels: ${title}, ${hasFiles ? 'with' : 'without'} Docker's directory`, async (t) => {
      const world = await ContainerWorld.start(t, { ...settings, hasFiles })
      const before = contents(world.store)
      if (expected instanceof RegExp)
        await t.throwsAsync(world.run('app', container), { message: expected })
      else {
        await world.run('app', container)
        t.deepEqual(world.filtersOf('app'), expected, 'after Join')
        const { revision } = world.store
        await world.clock.advance(5_000)
        t.deepEqual(await world.codes(), problems)
        await world.startAgent()
        await world.clock.advance(5_000)
        t.is(world.store.revision, revision, 'neither the loop nor the next agent changes anything')
        t.deepEqual(await world.codes(), problems)
      }
      await world.remove('app')
      const isName = (object: string) => object.startsWith('dockerName/')
      t.deepEqual(
        contents(world.store).filter((object) => !isName(object)),
        before,
      )
      t.deepEqual(await world.codes(), [])
    })

test('a label that cannot be applied stops an old container, also after the records were lost', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.create('app', { createdMs: 1_000, labels: { egress: '@base' } })
  await world.startAgent(() => rmSync(join(world.root, 'containers')))
  await t.throwsAsync(world.start('app'), { message: /no stored list is named base/ })
})

test('a container that runs without its labels gets them, or is closed', async (t) => {
  const world = await ContainerWorld.start(t)
  const lists = { valid: 'db', invalid: 'http://db', undecided: 'db' }
  for (const name of Object.keys(lists)) await world.run(name)
  await world.startAgent(() => {
    for (const [name, egress] of Object.entries(lists)) world.relabel(name, { egress })
    world.fake.failing.add('image image-undecided')
  })
  await world.clock.advance(5_000)
  t.deepEqual(
    Object.keys(lists).map((name) => world.filtersOf(name)),
    [{ egress: ['db'] }, 'closed', 'closed'],
  )
  t.deepEqual((await world.codes()).toSorted(), ['label-invalid', 'label-origin-unknown'])
})

test('a running container keeps its list while the records are lost and its image is unknown', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('app', { labels: { egress: 'db' } })
  await world.startAgent(() => {
    rmSync(join(world.root, 'containers'))
    world.fake.failing.add('image image-app')
  })
  await world.clock.advance(5_000)
  t.deepEqual(world.filtersOf('app'), { egress: ['db'] })
  t.like(await world.problems(), [{ code: 'label-origin-unknown', isBlocked: false }])
})

test('a label applies on all networks, and an option only on its own', async (t) => {
  const world = await ContainerWorld.start(t, { networks: { red: {}, blue: {}, inner: {} } })
  const networks = { red: {}, blue: { egress: 'web' }, inner: {} }
  await world.run('app', { labels: { egress: 'db' }, networks })
  t.deepEqual(
    Object.keys(networks).map((network) => world.filtersOf('app', network)),
    [{ egress: ['db'] }, { egress: ['web'] }, { egress: ['db'] }],
  )
})

test("an image's list cannot open another network, whichever is joined first", async (t) => {
  const world = await ContainerWorld.start(t, { networks: { red: {}, inner: {} } })
  const imageLabels = { egress: 'internet' }
  const red = { egress: 'none' }
  for (const networks of [
    { red, inner: {} },
    { inner: {}, red },
  ]) {
    await t.throwsAsync(world.run('app', { imageLabels, networks }), { message: widens })
    await world.remove('app')
  }
})

test('a job ignores the labels of its image, and a container of its committed image does not', async (t) => {
  const job = 'midonet-job-0123456789ab'
  const world = await ContainerWorld.start(t, { networks: { red: {}, [job]: { egress: 'none' } } })
  const imageLabels = { egress: 'any', observe: 'true', [groups]: 'web' }
  const labels = { 'midonet.job': '0123456789ab' }
  await world.run('job', { imageLabels, labels, networks: { [job]: {} } })
  await world.run('copy', { imageLabels: labels, labels: { ingress: 'none' } })
  await world.clock.advance(5_000)
  t.deepEqual(
    [world.filtersOf('job', job), world.filtersOf('copy')],
    [{ egress: [] }, { ingress: [] }],
  )
  t.deepEqual(await world.codes(), [])
})

test('a container joins a missing group when the group is created', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.run('app', { labels: { [groups]: 'web,cache' } })
  await world.clock.advance(5_000)
  t.deepEqual(await world.problems(), [
    { code: 'security-group-missing', container: 'app', group: 'cache' },
  ])
  await world.store.transact((draft) => draft.put('chain', { id: 'n', name: 'cache' }))
  await world.clock.advance(2_000)
  t.deepEqual([world.filtersOf('app'), await world.codes()], [['web', 'cache'], []])
})

test('the origin of a label outlives the image and the agent, also if the container has not run', async (t) => {
  const world = await ContainerWorld.start(t)
  await world.create('own', { labels: { [groups]: 'web' } })
  await world.create('guest', { imageLabels: { [groups]: 'web' } })
  await world.clock.advance(2_000)
  world.fake.images.clear()
  await world.startAgent()
  for (const name of ['own', 'guest']) await world.start(name)
  t.deepEqual([world.filtersOf('own'), world.filtersOf('guest')], [['web'], 'closed'])
})

test("a label counts as the image's if that image is gone", async (t) => {
  const world = await ContainerWorld.start(t, { networks: { red: {}, blue: { egress: 'none' } } })
  await world.create('listed', { labels: { egress: 'db' } })
  await world.create('wider', { labels: { egress: 'db' }, networks: { blue: {} } })
  await world.create('member', { labels: { [groups]: 'web' } })
  world.fake.images.clear()
  for (const name of ['listed', 'member']) await world.start(name)
  await t.throwsAsync(world.start('wider'), { message: widens })
  await world.clock.advance(5_000)
  t.deepEqual(
    [world.filtersOf('listed'), world.filtersOf('member')],
    [{ egress: ['db'] }, 'closed'],
  )
  t.deepEqual(await world.codes(), ['label-origin-unknown'])
})

for (const fault of ['failing', 'hanging'] as const)
  test(`a labelled container is closed while the request for its image is ${fault}`, async (t) => {
    const world = await ContainerWorld.start(t)
    world.fake[fault].add('image image-app')
    await world.run('app', { labels: { egress: 'db' } })
    await world.clock.advance(20_000)
    t.deepEqual([world.filtersOf('app'), await world.codes()], ['closed', ['label-origin-unknown']])
    world.fake[fault].clear()
    await world.clock.advance(5_000)
    t.deepEqual([world.filtersOf('app'), await world.codes()], [{ egress: ['db'] }, []])
  })

test("a user's observe mode without a MidoNet network is reported, and an image's is not", async (t) => {
  const world = await ContainerWorld.start(t)
  const bridged = (name: string, image: string) => ({
    id: name,
    name,
    image,
    labels: { 'org.midonet.observe': 'true' },
    endpoints: [{ id: `of-${name}`, network: 'other', networkName: 'bridge', addresses: [] }],
  })
  world.fake.images.set('labelled', { 'org.midonet.observe': 'true' })
  world.fake.containers = [bridged('own', 'image'), bridged('guest', 'labelled')]
  world.fake.emit({ type: 'container', action: 'start', id: 'own' })
  await world.clock.advance(2_000)
  t.like(await world.problems(), [{ code: 'label-without-network', container: 'own' }])
  t.is((await world.problems()).length, 1)
})

test('an old Compose gets a note for a project without a policy, and a refusal for a lone dns line', async (t) => {
  const world = await ContainerWorld.start(t)
  const service = (project: string, name: string, more: Settings) =>
    world.run(`${project}-${name}-1`, {
      ...more,
      labels: { ...composeLabels(project, name, { version: '2.26.1' }), ...more.labels },
    })
  await service('open', 'web', { lacksProxy: true })
  await service('open', 'db', { lacksProxy: true })
  await service('listed', 'web', { lacksProxy: true })
  await service('listed', 'db', { labels: { egress: 'none' } })
  await t.throwsAsync(service('dropped', 'web', {}), {
    message: /dns line .* but no policy.*as labels/,
  })
  await world.clock.advance(2_000)
  t.deepEqual(await world.problems(), [])
  t.regex(
    world.containers.notes().join(),
    /^Compose before 2.27.1 .* 1 project without a policy \(open\)/,
  )
})

test('the usual mistakes in the key of a label are recognized', (t) => {
  const mistakes = [
    'org.midonet.egres',
    'org.midonet.Egress',
    'org.midonet.egress ',
    'org.midonet.egress:db',
  ]
  for (const key of [...mistakes, 'org.midnet.egress', 'midonet.egress', 'ORG.MIDONET.EGRESS'])
    t.is(meantLabel(key), 'org.midonet.egress', key)
  for (const key of [
    'org.midonet.egress',
    'org.midonet.egress-rate',
    'midonet.job',
    'com.example.egress',
  ])
    t.is(meantLabel(key), undefined, key)
})

test('an entry is covered only by one that allows at least as much', (t) => {
  const isCovered = (entry: string, bound: string) =>
    findUncovered([entry], bound.split(' '), 'egress') === undefined
  const covered = [
    'db:80|db',
    'db:80|db:1-80',
    'db:53/udp|any/udp',
    '@npm|any',
    '@npm|@npm',
    'a.example:443/tls|a.example:443',
  ]
  const wider = [
    'db|db:80',
    'db:80-81|db:80',
    'db:80/udp|db:80',
    'any|any:80',
    '@npm|any/tcp',
    'db|@npm',
    'a.example:443|a.example:443/tls',
    'a.b.example|*.b.example',
  ]
  for (const pair of [...covered, ...wider]) {
    const [entry = '', bound = ''] = pair.split('|')
    t.is(isCovered(entry, bound), covered.includes(pair), pair)
  }
})
