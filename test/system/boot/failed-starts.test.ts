/** Containers whose start has failed because the agent or its store was not there. */
import test, { type ExecutionContext } from 'ava'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import {
  enablePlugin,
  pluginName,
  startPlugin,
  useBareEngine,
} from '../../lab/docker/plugin-machine.ts'
import { type Engine, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

/** Docker waits 15 seconds for a missing driver in each call. */
const slowMs = 240_000

function run(
  engine: Engine,
  name: string,
  policy: string,
  network = 'shop',
  ...flags: string[]
): Promise<string> {
  return engine.sleeper(name, network, '--restart', policy, '--stop-signal', 'KILL', ...flags)
}

async function running(engine: Engine): Promise<string> {
  const listed = await engine.askDocker<{ Names: string[]; State: string }[]>('/containers/json')
  const names = listed.flatMap(({ Names, State }) => (State === 'running' ? Names : []))
  return names.sort().join(' ').replaceAll('/', '')
}

/** Returns the reported containers as `NAME:pending` or `NAME:failed`. */
async function reported(engine: Engine): Promise<string> {
  const { problemDetails = [] } = await engine.status()
  const words = problemDetails
    .filter(({ code }) => code.startsWith('container-start-'))
    .map(({ code, message }) => `${message.split(' ')[1]}:${code.split('-')[2]}`)
  return words.sort().join(' ')
}

async function runRemedy(engine: Engine, container: string): Promise<void> {
  const { problems } = await engine.status()
  const message = problems.find((problem) => problem.startsWith(`container ${container} `)) ?? ''
  await engine.mustDocker(...(message.split('run: docker ')[1] ?? '').split(' '))
}

async function crash(engine: Engine, container: string): Promise<void> {
  await engine.run('kill', '-KILL', await engine.pidOf(container))
}

async function errorOf(engine: Engine, container: string): Promise<string> {
  const path = `/containers/${container}/json`
  return (await engine.askDocker<{ State: { Error: string } }>(path)).State.Error
}

async function assertHealthy(t: ExecutionContext, engine: Engine): Promise<void> {
  await eventually(t, async () => (await engine.status()).problems, [], 90_000)
}

test.serial('containers start when the store returns, as their policies want', async (t) => {
  t.timeout(600_000)
  const cluster = await DockerCluster.start(t, 1)
  const engine = cluster.engine(0)
  await cluster.network(0, 'shop', '10.7.0.0/24')
  await Promise.all([
    ...['crashed', 'stopped', 'unwanted'].map((name) => run(engine, name, 'always')),
    // The endpoint that Docker cannot delete without the store has this address and this port.
    run(engine, 'restarted', 'unless-stopped', 'shop', '--ip=10.7.0.200', '--publish=8080:80'),
    run(engine, 'retried', 'on-failure:3'),
    run(engine, 'manual', 'no'),
  ])
  await run(engine, 'guest', 'always', 'container:crashed')
  await engine.mustDocker('stop', 'stopped')

  cluster.setPartitioned(0, true)
  for (const name of ['crashed', 'retried', 'unwanted']) await crash(engine, name)
  const results = await Promise.all([
    engine.docker('restart', 'restarted'),
    engine.docker('restart', 'manual'),
    engine.docker(
      'run',
      '-d',
      '--name=new',
      '--restart=always',
      '--network=shop',
      image,
      'sleep',
      '999',
    ),
  ])
  for (const { stderr } of results) t.regex(stderr, /midonet: .*try again/)
  await eventually(t, () => reported(engine), /crashed:pending/, slowMs)
  await crash(engine, 'guest')
  const waiting =
    'crashed:pending guest:pending manual:failed new:failed restarted:pending retried:pending'
  await eventually(t, () => reported(engine), `${waiting} unwanted:pending`, slowMs)
  await runRemedy(engine, 'unwanted')
  await eventually(t, () => reported(engine), waiting)
  await engine.stopAgent('KILL')
  await engine.startAgent()
  await eventually(t, () => reported(engine), waiting)

  cluster.setPartitioned(0, false)
  const healedMs = performance.now()
  await eventually(t, () => running(engine), 'crashed guest restarted retried', slowMs)
  t.log(`the containers ran after ${Math.round(performance.now() - healedMs)} ms`)
  t.true(await engine.reaches('guest', await engine.address('retried', 'shop')))
  await eventually(t, () => reported(engine), 'manual:failed new:failed')
  t.regex(JSON.stringify(await engine.status()), /started container restarted/)
  await runRemedy(engine, 'manual')
  await engine.mustDocker('rm', 'new')
  await engine.mustDocker('stop', 'restarted')
  await engine.stopAgent()
  await engine.startAgent()
  await assertHealthy(t, engine)
  t.is(await running(engine), 'crashed guest manual retried')
})

test.serial(
  'a host that boots before its store starts containers with their fixed addresses',
  async (t) => {
    t.timeout(600_000)
    const cluster = await DockerCluster.start(t, 1)
    const engine = cluster.engine(0)
    await cluster.network(0, 'shop', '10.7.0.0/24')
    await run(engine, 'web', 'always', 'shop', '--ip=10.7.0.200', '--publish=8080:80')
    await run(engine, 'db', 'on-failure')
    await run(engine, 'job', 'no')
    await cluster.reboot(0)
    cluster.setPartitioned(0, true)
    await engine.startAgent()
    await engine.startDocker([], slowMs)
    await eventually(t, () => reported(engine), 'db:pending web:pending')
    cluster.setPartitioned(0, false)
    const healedMs = performance.now()
    await eventually(t, () => running(engine), 'db web', slowMs)
    t.log(`the containers ran after ${Math.round(performance.now() - healedMs)} ms`)
    t.true(await engine.reaches('db', '10.7.0.200'))
    await assertHealthy(t, engine)
  },
)

test.serial('containers start after an agent that is late at boot', async (t) => {
  t.timeout(900_000)
  const engine = await useBareEngine(t)
  await engine.startAgent()
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'shop')
  await run(engine, 'vpn', 'unless-stopped')
  await run(engine, 'guest', 'always', 'container:vpn')
  await run(engine, 'stopped', 'unless-stopped')
  await engine.mustDocker('stop', 'stopped')
  await engine.reboot()
  await engine.startDocker([], slowMs)
  t.is(await running(engine), '')
  t.log(await errorOf(engine, 'vpn'), await errorOf(engine, 'guest'))
  await engine.startAgent()
  await eventually(t, () => running(engine), 'guest vpn')
  await assertHealthy(t, engine)
})

test.serial('a container starts after a killed agent has left its socket', async (t) => {
  t.timeout(600_000)
  const engine = await useBareEngine(t)
  await engine.startAgent()
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'shop')
  await run(engine, 'web', 'always')
  await engine.stopDocker()
  await engine.stopAgent('KILL')
  await engine.startDocker([], slowMs)
  t.is(await running(engine), '')
  t.regex(await errorOf(engine, 'web'), /connection refused/)
  await engine.startAgent()
  await eventually(t, () => running(engine), 'web')
  await assertHealthy(t, engine)
})

test.serial('a container starts when the managed plugin is enabled again', async (t) => {
  t.timeout(600_000)
  const engine = await useBareEngine(t)
  await startPlugin(engine, builtPlugin())
  await engine.mustDocker('network', 'create', '-d', 'midonet', 'shop')
  await run(engine, 'web', 'always')
  await engine.mustDocker('plugin', 'disable', '--force', pluginName)
  await engine.stopDocker()
  await engine.startDocker([], slowMs)
  t.is(await running(engine), '')
  t.log(await errorOf(engine, 'web'))
  await enablePlugin(engine)
  await eventually(t, () => running(engine), 'web')
  await assertHealthy(t, engine)
})
