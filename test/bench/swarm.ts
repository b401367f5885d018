/**
 * Swarm networks with the managed plugin on three engines, compared in alternation with Docker's overlay
 * driver on the same engines and underlay.
 *
 *    ours ── m1: a ═ our VXLAN ═ m2: b        overlay ── m1: p ═ Docker's VXLAN ═ m2: q
 *
 * Each figure is the median of eleven rounds (three for convergence) after a warm-up.
 */

import { setTimeout as sleep } from 'node:timers/promises'
import { builtPlugin } from '../lab/docker/built-plugin.ts'
import { pluginName, startPlugin } from '../lab/docker/plugin-machine.ts'
import { SwarmMachines } from '../lab/docker/swarm-machines.ts'
import { activeMembers, createWeb } from '../lab/docker/swarm-web.ts'
import { Engine, image } from '../lab/engine.ts'
import { waitFor } from '../wait.ts'
import {
  compare,
  compareAttach,
  makeContainer,
  median,
  type Pair,
  roundTrips,
  row,
  tcpStream,
} from './docker.ts'
import type { Row } from './row.ts'

const rounds = 3
const tasks = 50
/** The time limit for 50 containers to start or stop. */
const patienceMs = 300_000
const networks = ['ours', 'overlay'] as const

export async function benchSwarm(): Promise<Row[]> {
  const swarm = await SwarmMachines.open(builtPlugin())
  try {
    const { leader } = swarm
    const create = ['network', 'create', '--attachable', '--driver']
    await leader.mustDocker(...create, pluginName, '--subnet', '10.1.0.0/24', 'ours')
    await leader.mustDocker(...create, 'overlay', '--subnet', '10.2.0.0/24', 'overlay')
    const converge = await compareConverge(swarm)
    const pairs = [await makePair(swarm, 'ours'), await makePair(swarm, 'overlay')] as const
    const tcp = await compare(tcpStream(leader), pairs)
    const rr = await compare(roundTrips(leader), pairs)
    return [
      converge,
      row('swarm-tcp-stream', 'Gbit/s', tcp, ...pairs, 1),
      row('swarm-rr', '1/s', rr, ...pairs, 1),
    ]
  } finally {
    await swarm.close()
  }
}

/** Compares the container life cycle on the managed plugin with Docker's bridge, on a single host. */
export async function benchPlugin(): Promise<Row[]> {
  const engine = await Engine.startBare()
  try {
    await startPlugin(engine, builtPlugin(), 'MIDONET_SCOPE=local')
    const create = ['network', 'create', '--driver']
    await engine.mustDocker(...create, pluginName, '--subnet', '10.3.0.0/24', 'plugin')
    await engine.mustDocker(...create, 'bridge', '--subnet', '10.4.0.0/24', 'plain')
    return [await compareAttach('plugin-attach', engine, 'plugin', 'plain')]
  } finally {
    await engine.close()
  }
}

/** Measures the seconds from the loss of a node until its task gets no new connections. Swarm needs 15 s. */
export async function benchNodeLoss(): Promise<Row[]> {
  const swarm = await SwarmMachines.open(builtPlugin())
  try {
    await swarm.createNetwork('net', '10.110.0.0/24')
    await createWeb(swarm, 'web', '--mode', 'global')
    const members = () => activeMembers(swarm.leader)
    await waitFor('a member on each node', members, 3)
    const started = performance.now()
    await swarm.machine(2).close()
    await waitFor('the lost member to leave', members, 2, patienceMs)
    const ours = (performance.now() - started) / 1000
    return [{ name: 'swarm-node-loss', unit: 's', ours, peer: null, goal: 30, better: 'lower' }]
  } finally {
    await swarm.close()
  }
}

async function makePair(swarm: SwarmMachines, network: string): Promise<Pair> {
  const client = await makeContainer(swarm.machine(0), `${network}-client`, network)
  const server = await makeContainer(swarm.machine(1), `${network}-server`, network)
  return { name: network, client: client.pid, server: server.pid, address: server.address }
}

/** Measures from the command until Swarm reports that all tasks are running. */
async function compareConverge(swarm: SwarmMachines): Promise<Row> {
  const times = { ours: [] as number[], overlay: [] as number[] }
  for (let round = -1; round < rounds; round++)
    for (const network of round % 2 === 0 ? networks : networks.toReversed()) {
      const seconds = await converge(swarm, network)
      // The first round is a warm-up, because both drivers set up each host for its first task.
      if (round >= 0) times[network].push(seconds)
    }
  const [ours, peer] = [median(times.ours), median(times.overlay)]
  return { name: 'swarm-converge', unit: 's', ours, peer, goal: 1, better: 'lower' }
}

async function converge(swarm: SwarmMachines, network: string): Promise<number> {
  const { leader } = swarm
  const options = ['--detach', '--quiet', '--no-resolve-image', '--stop-signal', 'SIGKILL']
  const size = ['--network', network, '--replicas', String(tasks), '--name', 'many']
  const started = performance.now()
  await leader.mustDocker('service', 'create', ...options, ...size, image, 'sleep', '1000000')
  await swarm.converged('many', leader, patienceMs)
  const seconds = (performance.now() - started) / 1000
  console.error(`# ${network}: ${seconds} s`)
  await leader.mustDocker('service', 'rm', 'many')
  const left = () =>
    Promise.all(swarm.engines.map((engine) => engine.mustDocker('ps', '-aq', '-f', 'name=many')))
  await waitFor('the removal of containers', left, ['', '', ''], patienceMs)
  // Lets the removal's background work end before the next measurement.
  await sleep(2_000)
  return seconds
}
