/** Machines with Docker and an agent on one underlay, which form a cluster with `midonet cluster`. */
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import type { MemberStatus } from '../../api/cluster.ts'
import { waitFor } from '../wait.ts'
import { DockerCluster, type DockerClusterOptions } from './docker-cluster.ts'
import { type Engine, EngineError } from './engine.ts'

const cli = new URL('../../bundle/cli.js', import.meta.url).pathname

/** The option that selects the underlay, because a machine's default route leads elsewhere. */
export const onUnderlay = ['--address', '192.168.77.0/24'] as const

/** Starts single hosts named h1, h2 and so on, as in the manual. */
export function startMachines(
  count: number,
  options: DockerClusterOptions = {},
): Promise<DockerCluster> {
  const nameOf = (index: number) => `h${index + 1}`
  return DockerCluster.open(count, { ...options, isStandalone: true, nameOf })
}

/** Runs `midonet` and returns its output. @throws EngineError when it fails */
export async function must(engine: Engine, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await engine.midonet(...words)
  if (code === 0) return stdout.trim()
  const output = `${stdout}${stderr}${engine.log('node')}`
  throw new EngineError(`midonet ${words.join(' ')} exited with ${code}: ${output}`)
}

/** Returns the token in the output of `init`. */
export function tokenIn(output: string): string {
  return /midonet cluster join (\S+)/.exec(output)?.[1] ?? ''
}

/** Returns the state of the cluster, or undefined while the agent restarts or is not a member. */
export function clusterOf(engine: Engine): Promise<MemberStatus | undefined> {
  return engine.ask<{ cluster?: MemberStatus }>('/cluster').then(
    ({ cluster }) => cluster,
    () => undefined,
  )
}

/** Waits until a number of voters work and all hosts of `alive` run, and returns the names of the voters. */
export async function settle(engine: Engine, voters: number, alive: number): Promise<string[]> {
  const read = async () => (await clusterOf(engine))?.hosts ?? []
  const isSettled = (hosts: Awaited<ReturnType<typeof read>>) =>
    hosts.filter(({ role }) => role !== 'client').length === voters &&
    hosts.filter(({ role, etcd }) => role === 'voter' && etcd === 'up').length === voters &&
    hosts.filter(({ agent }) => agent === 'alive').length === alive
  await waitFor(`${voters} voters and ${alive} agents`, read, isSettled, 120_000)
  return (await read()).filter(({ role }) => role === 'voter').map(({ name }) => name)
}

/** Kills the agent and etcd. The containers keep running. */
export async function killServices(engine: Engine): Promise<void> {
  await engine.stopAgent('KILL')
  await engine.run('sh', '-c', 'kill -KILL $(cat /run/midonet/etcd.pid)')
}

/** Runs a command, and kills the agent and the command some time after a line of its progress. */
export async function interrupt(
  engine: Engine,
  words: readonly string[],
  step: RegExp,
  delayS = 0,
): Promise<void> {
  const { pid } = await engine.status()
  const script = `read _; sleep ${delayS}; kill -KILL ${pid}; while kill -0 ${pid}; do sleep 0.05; done`
  const killer = engine.spawn('sh', '-c', script)
  const command = engine.spawn(
    'sh',
    '-c',
    'echo $$ >&2; exec "$@"',
    'sh',
    process.execPath,
    cli,
    ...words,
  )
  const lines: string[] = []
  for await (const line of createInterface({ input: command.stderr ?? process.stdin }))
    if (lines.push(line) && step.test(line)) break
  killer.stdin?.end('\n')
  await once(killer, 'exit')
  await engine.run('kill', '-INT', lines[0] ?? '')
  await engine.startAgent()
  if (!lines.some((line) => step.test(line)))
    throw new EngineError(`no ${step} in ${lines.join('\n')}`)
}
