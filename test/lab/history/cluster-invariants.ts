/**
 * The invariants of a cluster in the history test.
 *
 * - Settling: the hosts agree on the right number of working voters, and `midonet cluster status` succeeds on each.
 * - Authority: only the voters of a settled cluster have the key of the certificate authority.
 * - Honesty: both status commands fail while a voter is lost, and a container that is down is listed.
 * - Names: 30 seconds after the death of a host, every name that has a live container leads only to live ones.
 */

import { clusterOf } from '../cluster/state.ts'
import { networkOf } from './application.ts'
import { lasting } from './lasting.ts'
import type { Machine } from './machine.ts'
import type { World } from './world.ts'

const limits = { settleMs: 120_000, honestyMs: 60_000 } as const

/** Returns the problems of `midonet status`. An agent does not respond while it restarts itself. */
export function problemsOf({
  engine,
  name,
}: Machine): Promise<readonly { readonly code: string; readonly message: string }[]> {
  return engine.status().then(
    ({ problemDetails = [] }) =>
      problemDetails.map(({ code, message }) => ({ code, message: `${message} (on ${name})` })),
    (error) => [{ code: 'no-response', message: `${error} (on ${name})` }],
  )
}

async function findUnsettled(machine: Machine, members: number): Promise<string[]> {
  const { hosts = [], hasQuorum = false, problems = [] } = (await clusterOf(machine.engine)) ?? {}
  const seated = hosts.filter(({ role }) => role !== 'client')
  const isSettled =
    hasQuorum &&
    hosts.length === members &&
    hosts.every(({ agent }) => agent === 'alive') &&
    seated.length === (members < 3 ? 1 : 3) &&
    seated.every(({ role, etcd }) => role === 'voter' && etcd === 'up')
  const table = hosts.map(({ name, role, agent, etcd }) => `${name} ${role} ${agent} ${etcd}`)
  const messages = problems.map(({ message }) => message)
  return isSettled && problems.length === 0
    ? []
    : [`settling: ${machine.name} sees ${[...table, ...messages].join(', ') || 'no cluster'}`]
}

async function findStrayKey({ engine, name }: Machine): Promise<string[]> {
  const own = (await clusterOf(engine))?.hosts.find(({ isLocal }) => isLocal)
  const hasKey = (await engine.run('test', '-e', '/var/lib/midonet/cluster/ca.key')).code === 0
  if (hasKey === (own?.role === 'voter')) return []
  return [
    `authority: ${name} is ${own?.role ?? 'no member'}, and ${hasKey ? 'has' : 'lacks'} ca.key`,
  ]
}

async function findVerdict({ engine, name }: Machine, code: 0 | 1, ...words: string[]) {
  const result = await engine.midonet(...words)
  const what = `midonet ${words.join(' ')} on ${name} exits with ${result.code}`
  return result.code === code ? [] : [`honesty: ${what}: ${result.stdout}${result.stderr}`]
}

/** Checks each host until it has no finding. */
async function onEach(
  machines: readonly Machine[],
  withinMs: number,
  find: (machine: Machine) => Promise<string[]>,
): Promise<string[]> {
  return (
    await Promise.all(machines.map((machine) => lasting(withinMs, () => find(machine))))
  ).flat()
}

/** Waits until the cluster of `members` has settled, and returns the violations. `others` are single hosts. */
export async function checkCluster(
  members: readonly Machine[],
  others: readonly Machine[] = [],
): Promise<string[]> {
  const unsettled = await onEach(members, limits.settleMs, (machine) =>
    findUnsettled(machine, members.length),
  )
  if (unsettled.length > 0) return unsettled
  return [
    ...(await onEach([...members, ...others], limits.honestyMs, findStrayKey)),
    ...(await onEach(members, limits.honestyMs, (machine) =>
      findVerdict(machine, 0, 'cluster', 'status'),
    )),
  ]
}

/** Returns the violations of hosts that have lost a voter, or were removed. */
export function checkLossIsReported(machines: readonly Machine[]): Promise<string[]> {
  return onEach(machines, limits.honestyMs, async (machine) => {
    if ((await problemsOf(machine)).length === 0)
      return [`honesty: a voter is lost, but the status of ${machine.name} has no problem`]
    return findVerdict(machine, 1, 'cluster', 'status')
  })
}

/** Returns the violations of the names. `diedMs` is the time at which a host has died. */
export function checkNames(world: World, diedMs: number): Promise<string[]> {
  return lasting(diedMs + 30_000 - performance.now(), async () => {
    await world.inspect()
    const { containers } = world
    const live = containers.flatMap(({ addresses }) => addresses)
    const findings = containers.flatMap((client) => {
      const networks = client.addresses.flatMap((address) => networkOf(address) ?? [])
      const names = containers.flatMap((peer) =>
        networks.flatMap((network) => peer.namesOn(network)),
      )
      return [...new Set(names)].map(async (name) => {
        const answered = await client.lookUpAll(name, 2_000)
        const found = [...answered, ...client.readHostsFile(name)]
        const isRight = answered.length > 0 && found.every((address) => live.includes(address))
        return isRight ? [] : `names: ${name} leads to [${found}] in ${client.name}`
      })
    })
    return (await Promise.all(findings)).flat()
  })
}

/** Returns the violations of a host on which containers cannot start. */
export function checkDownIsReported(world: World, machine: Machine): Promise<string[]> {
  return lasting(2 * limits.honestyMs, async () => {
    machine.containers.scan()
    const pending = (await problemsOf(machine)).filter(
      ({ code }) => code === 'container-start-pending',
    )
    const wanted = world
      .servicesOn(machine)
      .filter(
        ({ restart }) =>
          restart === 'always' || (restart !== 'no' && !machine.hasStoppedContainers),
      )
    return wanted.flatMap(({ name, replicas }) => {
      const running = machine.containers.all.filter(({ service }) => service === name)
      const listed = pending.filter(({ message }) => message.split(' ')[1]?.includes(`${name}-`))
      return running.length + listed.length < replicas
        ? `honesty: ${name} is down, but the status of ${machine.name} does not list it`
        : []
    })
  })
}
