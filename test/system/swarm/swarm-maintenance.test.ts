/** Requests to a service and to its published port on all three nodes of a Swarm, throughout its maintenance. */
import { once } from 'node:events'
import { Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { enablePlugin, pluginName } from '../../lab/docker/plugin-machine.ts'
import { SwarmMachines, swarmMs } from '../../lab/docker/swarm-machines.ts'
import {
  activeMembers,
  answersAtPort,
  createService,
  mirror,
  tasksOf,
  vipOf,
} from '../../lab/docker/swarm-web.ts'
import { hostAddress, outsideAddress } from '../../lab/engine.ts'
import { bindSocket } from '../../lab/traffic/sockets.ts'
import { waitFor } from '../../wait.ts'

const limits = {
  /** It is much shorter than an outage, so that a request cannot succeed by waiting for the agent. */
  requestMs: 2_500,
  pauseMs: 100,
  testMs: 600_000,
} as const

const replicas = 3
const published = 8080

interface Client {
  readonly name: string
  readonly namespace: string
  readonly host: string
  readonly port: number
  readonly expected: string
}

/** Makes a request on a new connection. Returns the response, or else the error. */
async function request({ namespace, host, port }: Client): Promise<string> {
  const options = { fd: bindSocket(namespace, 'tcp', '0.0.0.0', 0), manualStart: true }
  const socket = new Socket(options).connect({ host, port })
  const parts: unknown[] = []
  try {
    socket.on('data', (part) => parts.push(part)).write('GET / HTTP/1.0\r\n\r\n')
    await once(socket, 'end', { signal: AbortSignal.timeout(limits.requestMs) })
    return parts.join('')
  } catch (error) {
    return `${error} ${socket.connecting ? 'before' : 'after'} the handshake`
  } finally {
    socket.destroy()
  }
}

/** Starts the service. Returns a container and an external client for each node. */
async function deploy(swarm: SwarmMachines): Promise<readonly Client[]> {
  await swarm.createNetwork('net', '10.110.0.0/24')
  for (const engine of swarm.engines) await engine.sleeper('client', 'net')
  // Without a health check, Swarm reports a task as running before its server listens.
  const check = ['--health-cmd', 'netstat -ltn | grep -q :80', '--health-interval', '2s']
  const where = ['--network', 'net', '--replicas', String(replicas), '--publish', `${published}:80`]
  await createService(swarm.leader, 'web', mirror, ...where, ...check)
  await swarm.converged('web')
  const vip = await vipOf(swarm.leader, 'web')
  const answers = (await tasksOf(swarm.leader, 'web')).map((task) => `${task} ${outsideAddress}`)
  const clients: Client[] = []
  for (const [index, engine] of swarm.engines.entries()) {
    await waitFor('the published port', () => answersAtPort(engine, published, replicas), answers)
    clients.push(
      {
        name: `the VIP on m${index + 1}`,
        namespace: await engine.namespaceOf('client'),
        host: vip,
        port: 80,
        expected: '200 OK',
      },
      {
        name: `the port of m${index + 1}`,
        namespace: await engine.namespaceOf('outside'),
        host: hostAddress,
        port: published,
        // Docker's own routing mesh would hide the client's address.
        expected: outsideAddress,
      },
    )
  }
  return clients
}

async function waitForTasks(swarm: SwarmMachines): Promise<void> {
  await swarm.converged('web')
  const counts = async () => [await swarm.count('poolMember'), await activeMembers(swarm.leader)]
  await waitFor('the members', counts, [replicas, replicas], swarmMs)
}

async function update(swarm: SwarmMachines): Promise<void> {
  const { leader } = swarm
  await leader.mustDocker('service', 'update', '--detach', '--no-resolve-image', '--force', 'web')
  const format = '{{if .UpdateStatus}}{{.UpdateStatus.State}}{{end}}'
  const state = () => leader.mustDocker('service', 'inspect', '-f', format, 'web')
  await waitFor('the update', state, 'completed', swarmMs)
  await waitForTasks(swarm)
}

/** The outage lasts until the other hosts have noticed it, because their flows may change then. */
async function restartPlugin(swarm: SwarmMachines, index: number): Promise<void> {
  const engine = swarm.machine(index)
  const alive = () => swarm.count('hostAlive', (index + 1) % 3)
  await engine.mustDocker('plugin', 'disable', '--force', pluginName)
  await waitFor('the end of the lease', alive, 2)
  await sleep(2 * limits.requestMs)
  await enablePlugin(engine)
  await waitFor('the return of the agent', alive, 3)
  const isPreparing = async () => (await engine.status()).forwarding?.forwarder?.isPreparing
  await waitFor('the prepared flows', isPreparing, false)
}

async function drain(swarm: SwarmMachines): Promise<void> {
  const tasks = () => swarm.machine(2).mustDocker('ps', '-q', '-f', 'name=web')
  await waitFor('a task on the node', tasks, /\w/)
  await swarm.leader.mustDocker('node', 'update', '--availability', 'drain', 'm3')
  await waitFor('the drained node to stop its tasks', tasks, '', swarmMs)
  await waitForTasks(swarm)
}

test('no request fails during an update, a restart of each plugin, and a drain', async (t) => {
  t.timeout(limits.testMs)
  const swarm = await SwarmMachines.open(builtPlugin())
  t.teardown(async () => {
    if (!t.passed) t.log(swarm.log())
    await swarm.close()
  })
  const clients = await deploy(swarm)
  const failures: string[] = []
  const during = async (step: string, work: () => Promise<void>) => {
    const startMs = performance.now()
    let isDone = false
    let count = 0
    const loops = clients.map(async (client) => {
      for (; !isDone; count++) {
        const atMs = Math.round(performance.now() - startMs)
        const response = await request(client)
        if (!response.includes(client.expected))
          failures.push(`${step}, ${atMs} ms, ${client.name}: ${response}`)
        await sleep(limits.pauseMs)
      }
    })
    await work().finally(() => {
      isDone = true
      return Promise.all(loops)
    })
    t.log(`${step}: ${count} requests`)
  }
  await during('the update', () => update(swarm))
  for (const index of swarm.engines.keys())
    await during(`the restart on m${index + 1}`, () => restartPlugin(swarm, index))
  await during('the drain', () => drain(swarm))
  t.deepEqual(failures, [])
})
