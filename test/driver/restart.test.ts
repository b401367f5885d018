/** The starter of containers, against a scripted engine. The messages are those of Docker 20.10 and 28. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { readFailedStart } from '../../container-restart/failed-start.ts'
import { limits, Starter } from '../../container-restart/starter.ts'
import { unsettledMessage } from '../../driver/context.ts'
import { DockerError } from '../../driver/engine/docker.ts'
import { DriverError, refusalOf } from '../../driver/error.ts'
import type { TimedCall } from '../../driver/plugin/server.ts'
import type { Problem } from '../../problems/index.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { Scope } from '../../runtime/scope.ts'
import { StoreError } from '../../topology/error.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { codesOf, directoryOf, repairsOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { dockerContainer, FakeDocker } from './fake-docker.ts'

const prefix = 'failed to create endpoint web on network red: '
const outage: Problem = { code: 'store-unreachable', reason: 'no leader' }
const refused = (error: Error) => `${prefix}NetworkDriver.CreateEndpoint: ${refusalOf(error)}`
const unreachable = refused(new StoreError('UNREACHABLE', outage))
const mistake = refused(new DriverError('PORT_IN_USE', 'midonet: port 80 is in use'))
const noOwner = 'cannot join network of a non running container: 1234'
const pending = 'container-start-pending'
const failed = 'container-start-failed'

interface Failure {
  readonly error?: string
  readonly policy?: string
  readonly owner?: string
  readonly labels?: object
  readonly state?: object
}

function descriptionOf({ error = unreachable, policy = 'always', owner, labels, state }: Failure) {
  const started = '2026-01-01T00:00:00.1Z'
  return {
    State: { Status: 'exited', Error: error, ExitCode: 255, StartedAt: started, ...state },
    Config: { Labels: labels },
    HostConfig: {
      RestartPolicy: { Name: policy },
      NetworkMode: owner ? `container:${owner}` : 'red',
    },
  }
}

async function setUp(t: ExecutionContext) {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const store = await openMemoryStore()
  const engine = new FakeDocker()
  const driverCalls = new Emitter<TimedCall>()
  const file = join(directoryOf(t), 'failed-starts')
  const started: string[] = []
  const run = (id: string) => {
    started.push(id)
    engine.descriptions.set(id, { State: { Status: 'running', Error: '' } })
  }
  engine.onStart = run
  let agent = new Scope(scope)
  return {
    ...{ clock, scope, engine, file, started, run },
    fail(id: string, failure: Failure = {}) {
      const listed = dockerContainer(id, id, { endpoint: '', network: '' })
      engine.stopped = [...engine.stopped.filter((container) => container.id !== id), listed]
      engine.descriptions.set(id, descriptionOf(failure))
    },
    refuseCall: () => driverCalls.emit({ call: 'Join', outcome: 'error', seconds: 0 }),
    setProblem: (value: Problem | undefined) =>
      Object.defineProperty(store, 'problem', { value, configurable: true }),
    async startAgent() {
      await agent.close()
      agent = new Scope(scope)
      const docker = engine.mirror(agent, { store, host: 'h' })
      new Starter(agent, { store, docker, driverCalls, driver: 'midonet', file })
      await clock.advance(5_000)
    },
  }
}

test('the message of a failed start shows whether this driver has caused it, and for how long', (t) => {
  const causeOf = (error: string) =>
    readFailedStart('a', descriptionOf({ error }), 'midonet')?.cause
  const dial = 'dial unix /run/docker/plugins/midonet.sock: connect: no such file or directory'
  const temporary = [
    unreachable,
    refused(new StoreError('RECOVERING', 'the store waits for h2')),
    refused(new DriverError('TIMEOUT', `midonet: ${unsettledMessage}`)),
    `${prefix}Post "http://%2Frun%2Fdocker%2Fplugins%2Fmidonet.sock/NetworkDriver.CreateEndpoint": ${dial}`,
    `Post "http://plugin.moby.localhost/IpamDriver.RequestAddress": ${dial}`,
    `${prefix}failed to get driver: plugin "midonet" not found`,
  ]
  for (const error of temporary) t.is(causeOf(error), 'temporary', error)
  t.is(causeOf(mistake), 'permanent')
  t.is(causeOf(refused(new StoreError('TOO_LARGE', 'too many changes'))), 'permanent')
  t.is(causeOf(noOwner), 'owner')
  t.is(causeOf('error looking up volume plugin nfs: plugin "nfs" not found'), 'foreign')
  t.is(causeOf('exec: "midonet": executable file not found in $PATH'), 'foreign')
  t.is(causeOf(''), undefined)
})

test('only containers whose policy wants it are started, and the other reports end', async (t) => {
  const { clock, scope, started, fail, startAgent } = await setUp(t)
  for (const policy of ['always', 'unless-stopped', 'on-failure', 'no']) fail(policy, { policy })
  fail('finished', { policy: 'on-failure', state: { ExitCode: 128 } })
  fail('never-run', { state: { Status: 'created', StartedAt: '0001-01-01T00:00:00Z' } })
  fail('task', { labels: { 'com.docker.swarm.task.id': 'a' } })
  fail('stopped', { error: '' })
  fail('mistyped', { error: mistake, policy: 'no' })
  fail('conflicting', { error: mistake })
  await startAgent()
  t.deepEqual(started.sort(), ['always', 'on-failure', 'unless-stopped'])
  t.is(repairsOf(scope).length, 3)
  const reported = async () =>
    (await scope.health.problems())
      .map((problem) => problem.code === failed && problem.container)
      .sort()
  t.deepEqual(await reported(), ['conflicting', 'finished', 'never-run', 'no'])
  await clock.advance(limits.reportMs)
  t.deepEqual(await reported(), ['conflicting'])
  await startAgent()
  t.deepEqual(await reported(), ['conflicting'])
  t.is(started.length, 3)
  // The next boot has another cause.
  fail('conflicting')
  await startAgent()
  t.deepEqual([started.at(-1), await reported()], ['conflicting', []])
})

test('a container waits for the store without attempts, and starts after the owner of its namespace', async (t) => {
  const { clock, scope, engine, file, started, fail, refuseCall, setProblem, startAgent } =
    await setUp(t)
  await startAgent()
  setProblem(outage)
  fail('second', { error: noOwner, owner: 'first' })
  fail('first', { error: noOwner, owner: 'vpn' })
  fail('vpn')
  fail('unrelated', { error: noOwner, owner: 'other' })
  refuseCall()
  await clock.advance(600_000)
  t.deepEqual(await codesOf(scope), [pending, pending, pending])
  t.is(engine.count('describe vpn'), 1)
  await startAgent()
  setProblem(undefined)
  await clock.advance(5_000)
  t.deepEqual(started, ['vpn', 'first', 'second'])
  t.deepEqual(await codesOf(scope), [])
  t.false(existsSync(file))
})

test('a waiting container stays down if it loses its policy, or has run and was stopped', async (t) => {
  const { clock, scope, engine, started, fail, setProblem, startAgent } = await setUp(t)
  setProblem(outage)
  for (const id of ['updated', 'stopped', 'removed']) fail(id)
  await startAgent()
  fail('updated', { policy: 'no' })
  engine.emit({ type: 'container', action: 'update', id: 'updated' })
  await clock.advance(2_000)
  t.deepEqual(await codesOf(scope), [pending, pending])
  // The events of these changes are lost.
  fail('stopped', { error: '' })
  engine.stopped = engine.stopped.filter(({ id }) => id !== 'removed')
  engine.descriptions.delete('removed')
  setProblem(undefined)
  await clock.advance(60_000)
  t.deepEqual([started, await codesOf(scope)], [[], []])
})

test('the attempts to start a container are bounded, and a failed inspection delays no other', async (t) => {
  const { clock, scope, engine, started, run, fail, startAgent } = await setUp(t)
  engine.onStart = (id) => {
    if (id !== 'web') return run(id)
    // The endpoint from before the outage still has the port.
    fail(id, { error: mistake })
    throw new DockerError(mistake)
  }
  for (const id of ['locked', 'web', 'db']) fail(id)
  engine.failing.add('describe locked')
  await startAgent()
  t.deepEqual(started, ['db'])
  engine.failing.clear()
  await clock.advance(3_600_000)
  t.deepEqual([started, engine.count('start web')], [['db', 'locked'], limits.attempts])
  t.deepEqual(await codesOf(scope), [failed])
  run('web')
  engine.emit({ type: 'container', action: 'start', id: 'web' })
  await clock.advance(2_000)
  t.deepEqual(await codesOf(scope), [])
})

test('a host without failed starts runs no pass after its start, and writes no file', async (t) => {
  const { clock, scope, engine, file, startAgent } = await setUp(t)
  await startAgent()
  const passes = scope.counters.get('failed-starts')?.passes
  const searches = engine.count('stopped')
  engine.emit({ type: 'container', action: 'die', id: 'web' })
  await clock.advance(3_600_000)
  t.is(scope.counters.get('failed-starts')?.passes, passes)
  t.is(engine.count('stopped'), searches)
  t.false(existsSync(file))
})

test('every error of a stale socket counts as the absence of the driver', (t) => {
  const causeOf = (error: string) =>
    readFailedStart('web', descriptionOf({ error }), 'midonet')?.cause
  const post = (host: string, method: string) => `legacy plugin: Post "http://${host}/${method}": `
  const current = post('plugin.moby.localhost', 'Plugin.Activate')
  const dial = (name: string) => `dial unix /run/docker/plugins/${name}.sock: connect: `
  const own = [
    `${current}${dial('midonet')}connection refused`,
    `${current}${dial('midonet')}resource temporarily unavailable`,
    `${current}EOF`,
    `${current}context deadline exceeded`,
    `${post('%2Frun%2Fdocker%2Fplugins%2Fmidonet.sock', 'Plugin.Activate')}EOF`,
    `${post('plugin.moby.localhost', 'NetworkDriver.Join')}EOF`,
    `${dial('4f1c/midonet')}no such file or directory`,
  ]
  const foreign = [
    `${current}${dial('weave')}connection refused`,
    `${post('plugin.moby.localhost', 'VolumeDriver.Mount')}EOF`,
    'dial unix /run/fluentd.sock: connect: connection refused',
  ]
  for (const error of own) t.is(causeOf(error), 'temporary', error)
  for (const error of foreign) t.is(causeOf(error), 'foreign', error)
})
