/** Tests of the background work and the long poll of the OpenStack integration. */
import test, { type ExecutionContext } from 'ava'
import { OpenStack, type OpenStackDependencies } from '../../../neutron/openstack.ts'
import { FakeHost } from '../../gateway/fake.ts'
import { codesOf, scopeOf } from '../../runtime/scope.ts'
import { VirtualClock } from '../../runtime/virtual-clock.ts'
import { network, openSync, port } from './world.ts'

async function open(t: ExecutionContext) {
  const { store, deletionGuard, apply } = await openSync()
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const openStack = new OpenStack(scope, {
    settings: {} as OpenStackDependencies['settings'],
    store,
    deletionGuard,
    hostId: 'h1',
    links: new FakeHost().links,
    forwarding: { settled: async () => {}, handleNewLink() {} },
  })
  return { store, apply, clock, scope, openStack }
}

test('an agent that OpenStack does not use sets no timer', async (t) => {
  const { clock } = await open(t)
  t.false(await clock.until(() => clock.now() > 0, 3_600_000))
})

test('a long poll ends with the next change, or after ten seconds', async (t) => {
  const { apply, clock, openStack } = await open(t)
  const first = await openStack.handle('news', {})
  const known = 'digest' in first ? first.digest : undefined
  const answers: object[] = []
  const poll = () => openStack.handle('news', { known }).then((news) => answers.push(news))
  void poll()
  await clock.until(() => answers.length === 1)
  t.is(clock.now(), 10_000)
  void poll()
  await clock.advance(500)
  await apply(...network('red', '10.1.0'), port(1, 'red', '10.1.0.11'))
  await clock.until(() => answers.length === 2)
  t.is(clock.now(), 10_500)
  t.deepEqual(answers[0], first)
  t.notDeepEqual(answers[1], first)
})

test('a verification that keeps failing is reported', async (t) => {
  const { store, clock, scope, openStack } = await open(t)
  const list = store.list.bind(store)
  await openStack.handle('compare', { revisions: {} })
  await clock.advance(0)
  const answer = openStack.handle('compare', { revisions: {} })
  store.list = () => {
    throw new Error('a bug')
  }
  await answer
  await clock.advance(1_000)
  store.list = list
  t.deepEqual(await codesOf(scope), ['task-failed'])
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
})
