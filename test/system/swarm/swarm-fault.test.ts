/** A Swarm of three nodes with the managed plugin that loses its leader, its quorum, or a node. */

import test, { type ExecutionContext } from 'ava'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { pluginName } from '../../lab/docker/plugin-machine.ts'
import { SwarmMachines, swarmMs } from '../../lab/docker/swarm-machines.ts'
import {
  activeMembers,
  answersAt,
  createService,
  createWeb,
  tasksOf,
  vipOf,
  web,
} from '../../lab/docker/swarm-web.ts'
import type { Engine } from '../../lab/engine.ts'
import { waitForPasses } from '../../lab/timers.ts'
import { eventually, waitFor } from '../../wait.ts'

const notOnLeader = ['--constraint', 'node.hostname!=m1']

/** A Swarm for one test, with the network `net` and the container `client` on the second node. */
async function useSwarm(t: ExecutionContext): Promise<SwarmMachines> {
  const swarm = await SwarmMachines.open(builtPlugin())
  t.teardown(async () => {
    if (!t.passed) t.log(swarm.log())
    await swarm.close()
  })
  await swarm.createNetwork('net', '10.110.0.0/24')
  await swarm.machine(1).sleeper('client', 'net', '--stop-timeout', '1')
  return swarm
}

/** Asserts that the client's requests to a VIP reach all tasks of its service, and that none fails. */
async function assertServes(
  t: ExecutionContext,
  swarm: SwarmMachines,
  service: string,
  count: number,
): Promise<void> {
  const home = swarm.machine(1)
  const address = await vipOf(home, service)
  // Both are read each time, because Swarm replaces tasks after a fault.
  const read = async () => ({
    tasks: await tasksOf(home, service),
    answers: await answersAt(home, address, count),
  })
  await eventually(
    t,
    read,
    ({ tasks, answers }) => tasks.length === count && answers.join() === tasks.join(),
    swarmMs,
  )
}

/** The name of the leader according to a manager, or that manager's error. */
async function leaderAt(engine: Engine): Promise<string> {
  const format = '{{.Hostname}} {{.ManagerStatus}}'
  const { stdout, stderr } = await engine.docker('node', 'ls', '--format', format)
  return /^(\S+) Leader$/m.exec(stdout)?.[1] ?? stderr
}

/** Demotes a manager. Until the leader has removed it from Raft, it counts as lost, and prevents the next demotion. */
async function demote(leader: Engine, name: string): Promise<void> {
  await leader.mustDocker('node', 'demote', name)
  const read = () => leader.mustDocker('node', 'inspect', '-f', '{{json .ManagerStatus}}', name)
  await waitFor(`the demotion of ${name}`, read, 'null', swarmMs)
}

/** The endpoints of the containers that run on a machine, on networks of the plugin. */
async function endpointsOn(engine: Engine): Promise<readonly string[]> {
  const format = '{{range .NetworkSettings.Networks}}{{println .NetworkID .EndpointID}}{{end}}'
  const ours = new Set((await engine.objects('network')).map(({ id }) => id))
  const running = (await engine.mustDocker('ps', '-q')).split('\n').filter((id) => id !== '')
  if (running.length === 0) return []
  const said = await engine.mustDocker('inspect', '-f', format, ...running)
  return [...said.matchAll(/^(\S+) (\S+)$/gm)].flatMap(([, network = '', id = '']) =>
    ours.has(network) ? [id] : [],
  )
}

test.serial('after the leader is killed, the next leader maintains the VIPs', async (t) => {
  const swarm = await useSwarm(t)
  const home = swarm.machine(1)
  await createWeb(swarm, 'web', '--replicas', '4')
  await assertServes(t, swarm, 'web', 4)
  t.is(await leaderAt(home), 'm1')
  await swarm.leader.stopDocker('KILL')
  await eventually(t, () => leaderAt(home), /^m[23]$/, swarmMs)
  await createService(home, 'later', web, '--network', 'net', '--replicas', '2', ...notOnLeader)
  await assertServes(t, swarm, 'later', 2)
  await assertServes(t, swarm, 'web', 4)
  await swarm.leader.startDocker()
  await eventually(t, () => leaderAt(swarm.leader), /^m\d$/, swarmMs)
})

for (const others of ['managers', 'workers'])
  test.serial(`the ${others} update a VIP while the agent of the leader is down`, async (t) => {
    const swarm = await useSwarm(t)
    const { leader } = swarm
    const home = swarm.machine(1)
    if (others === 'workers') for (const name of ['m2', 'm3']) await demote(leader, name)
    const check = ['--health-cmd', 'true', '--health-interval', '2s']
    await createWeb(swarm, 'web', '--replicas', '2', ...notOnLeader, ...check)
    await eventually(t, () => activeMembers(home), 2)
    const members = async () => (await home.objects('poolMember')).map(({ id }) => id)
    const before = await members()
    await leader.mustDocker('plugin', 'disable', '--force', pluginName)
    const update = ['service', 'update', '--detach', '--no-resolve-image', '--force']
    await leader.mustDocker(...update, '--replicas', '3', 'web')
    await eventually(t, members, (ids) => !ids.some((id) => before.includes(id)), swarmMs)
    await eventually(t, () => activeMembers(home), 3, swarmMs)
    await eventually(t, () => answersAt(home, 'web', 3), await tasksOf(leader, 'web'))
    t.is(await leaderAt(leader), 'm1')
    const { stdout } = await home.midonet('trace', 'client', 'web:80')
    t.regex(stdout, /VIP web: .* member web\.\d/)
    t.notRegex(stdout, /swarm:/)
  })

test.serial('networks and VIPs survive the loss of the quorum', async (t) => {
  const swarm = await useSwarm(t)
  const [survivor, lost] = [swarm.leader, swarm.engines.slice(1)]
  await createWeb(swarm, 'kept', '--replicas', '2', ...notOnLeader)
  await assertServes(t, swarm, 'kept', 2)
  const stored = async () => [await survivor.objects('network'), await survivor.objects('vip')]
  const before = await stored()
  t.deepEqual(
    before.map(({ length }) => length),
    [1, 2],
  )
  await Promise.all(lost.map((engine) => engine.stopDocker('KILL')))
  // Docker takes up to 20 seconds until it answers without a leader; then it lists local networks only.
  const listed = () => survivor.mustDocker('network', 'ls', '-q', '-f', `driver=${pluginName}`)
  await eventually(t, listed, '', swarmMs)
  await waitForPasses(survivor, 'reconciler', 2)
  t.deepEqual(await stored(), before)

  await Promise.all(lost.map((engine) => engine.startDocker()))
  for (const engine of swarm.engines) await eventually(t, () => leaderAt(engine), /^m\d$/, swarmMs)
  await swarm.converged('kept')
  await swarm.machine(1).mustDocker('start', 'client')
  await assertServes(t, swarm, 'kept', 2)
  const { stdout } = await survivor.midonet('status', '--verbose')
  t.regex(stdout, /10\.110\.0\.0\/24/)
  t.notRegex(stdout, /network .*it no longer exists in Docker/)
  const known = new Set((await survivor.objects('endpoint')).map(({ id }) => id))
  const running = (await Promise.all(lost.map(endpointsOn))).flat()
  t.true(running.length >= 3, `expected the client and two tasks: ${running}`)
  for (const id of running) t.true(known.has(id), `endpoint ${id}`)
})

test.serial('the tasks of a lost node leave the VIP, and their replacements join it', async (t) => {
  const swarm = await useSwarm(t)
  const tasks = async () => (await tasksOf(swarm.leader, 'web')).join()
  await createWeb(swarm, 'web', '--replicas', '6')
  await assertServes(t, swarm, 'web', 6)
  t.regex(await tasks(), /m3-/)
  // This node has neither the client nor the leader.
  await swarm.machine(2).close()
  await eventually(t, tasks, /^(m[12]-\d,?){6}$/, swarmMs)
  await assertServes(t, swarm, 'web', 6)
  t.is(await activeMembers(swarm.leader), 6)
})
