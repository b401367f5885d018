/** The lists that replace those of a service's labels. */
import test, { type ExecutionContext } from 'ava'
import type { WrittenLists } from '../../api/plan.ts'
import { ContainerWorld, composeLabels, type Settings, type Short } from './container-world.ts'

const lists = { ingress: 'none', egress: 'db:80' }
const labelled = { ingress: [], egress: ['db:80'] }
const wider = { ingress: [], egress: ['db:80', 'example.com:443'] }

function replica(labels: Short = lists, more: Settings = {}): Settings {
  return { labels: { ...composeLabels('shop', 'app'), ...labels }, ...more }
}

const start = (t: ExecutionContext, hasFiles = true) =>
  ContainerWorld.start(t, { networks: { red: {}, blue: {} }, foreign: { lan: {} }, hasFiles })

const amend = (world: ContainerWorld, given: WrittenLists) =>
  world.finish(world.containers.amendments.amend({ project: 'shop', service: 'app', ...given }))

for (const hasFiles of [true, false])
  test(`an amendment outlives restarts and ends with its container, ${hasFiles ? 'with' : 'without'} Docker's directory`, async (t) => {
    const world = await start(t, hasFiles)
    await world.run('one', replica(lists, { networks: { red: {}, blue: {} } }))
    await world.create('two', replica())
    t.deepEqual(await amend(world, { egress: ['db:80', 'Example.com:443'] }), ['one', 'two'])
    t.deepEqual([world.filtersOf('one'), world.filtersOf('one', 'blue')], [wider, wider])
    await world.startAgent()
    await world.clock.advance(5_000)
    t.deepEqual(world.filtersOf('one'), wider)
    t.regex(
      `${world.containers.notes()}`,
      /^service app of project shop .*\(egress example.com:443\)[^,]*$/,
    )
    t.deepEqual([await world.codes(), world.repairs], [[], []])
    await world.reboot()
    await world.start('two')
    await world.respond()
    t.deepEqual(world.filtersOf('two'), wider)
    for (const name of ['one', 'two']) await world.remove(name)
    await world.run('one', replica())
    t.deepEqual([world.filtersOf('one'), world.containers.notes()], [labelled, []])
  })

test('an amendment keeps the other direction, and one without lists restores the labels', async (t) => {
  const world = await start(t)
  await world.run('one', replica())
  await world.run('open', replica({}))
  await amend(world, { egress: wider.egress })
  await amend(world, { ingress: ['web:80'] })
  await world.clock.advance(5_000)
  for (const name of ['one', 'open'])
    t.deepEqual(world.filtersOf(name), { ...wider, ingress: ['web:80'] })
  const latest = () => world.containers.amendments.latestOf('shop', 'app')?.lists
  t.deepEqual(latest(), { ...wider, ingress: ['web:80'] })
  await amend(world, {})
  t.is(latest(), undefined)
  await world.clock.advance(5_000)
  t.deepEqual([world.filtersOf('one'), world.filtersOf('open')], [labelled, undefined])
  t.deepEqual(world.containers.notes(), [])
})

test('an amendment that equals the labels leaves no note', async (t) => {
  const world = await start(t)
  await world.run('one', replica())
  await amend(world, labelled)
  t.deepEqual(world.containers.notes(), [])
})

const open = { ingress: 'any' }
// biome-ignore format: one case on each line
const refusals: readonly (readonly [string, Settings, readonly string[], RegExp])[] = [
  ['an invalid entry', replica(), ['https://example.com'], /^org.midonet.egress: invalid entry .*write example.com:443/],
  ['an unknown stored list', replica(), ['@npm'], /no stored list is named npm/],
  ['a container without the proxy', replica(open, { lacksProxy: true }), ['example.com:443'], /^container two: .*add "dns: 169.254.0.53"/],
  ['an option', replica(open, { networks: { red: { egress: 'db' } } }), ['web'], /option org.midonet.egress on network red takes precedence/],
  ['a network of another driver', replica(open, { networks: { red: {}, lan: {} } }), ['web'], /lan/],
]

for (const [title, settings, egress, message] of refusals)
  for (const isRunning of [true, false])
    test(`an amendment changes nothing because of ${title}, ${isRunning ? 'running' : 'stopped'}`, async (t) => {
      const world = await start(t)
      await world.run('one', replica())
      await (isRunning ? world.run('two', settings) : world.create('two', settings))
      await world.clock.advance(5_000)
      const { revision } = world.store
      await t.throwsAsync(amend(world, { egress }), { code: 'INVALID_REQUEST', message })
      await world.clock.advance(5_000)
      t.deepEqual([world.store.revision, world.containers.notes()], [revision, []])
    })

test("an amendment skips a container that has the service's labels from its image", async (t) => {
  const world = await start(t)
  await world.run('forged', { imageLabels: composeLabels('shop', 'app'), labels: lists })
  await world.run('other', { labels: { ...composeLabels('store', 'app'), ...lists } })
  t.deepEqual(await amend(world, { egress: ['any'] }), [])
  t.deepEqual([world.filtersOf('forged'), world.filtersOf('other')], [labelled, labelled])
})

test('an amendment fails if Docker does not describe an image', async (t) => {
  const world = await start(t)
  world.fake.failing.add('image image-one')
  await world.run('one', replica({}))
  await t.throwsAsync(amend(world, { egress: ['db'] }), { code: 'BUSY' })
})
