/** The other users of a project's network, which would lose it if it were created again. */

import { join as shellLine } from 'shlex'
import { composeLabels } from '../../../names/compose.ts'
import { groupBy } from '../../../topology/group-by.ts'
import { CommandError } from '../error.ts'
import {
  isOn,
  isReplica,
  isStarted,
  type Listed,
  type Network,
  nameOf,
  serviceOf,
} from './docker.ts'
import { filesOf } from './file-list.ts'
import type { Project } from './project.ts'

/** Rejects the move of a network that has other containers than the project's. @throws CommandError */
export function checkUnshared(project: Project, network: Network): void {
  const strangers = strangersOn(project, network)
  if (strangers.length === 0) return
  const steps = strangers.map((one) => `  docker network disconnect ${network.Name} ${nameOf(one)}`)
  throw new CommandError(
    `network ${network.Name} must be created again, but it is also used by ${describeUsers(strangers, project)}. ` +
      `Disconnect them, and connect them again afterwards:\n${steps.join('\n')}`,
  )
}

/** Returns the steps with which the user can give an external network another driver. */
export function describeExternal(project: Project, network: Network, driver: string): string {
  const { Name, Internal, EnableIPv6, IPAM } = network
  const others = strangersOn(project, network)
  const users = project.engine.containers.filter((one) => isOn(one, Name))
  const running = users.filter(isStarted).map(nameOf)
  const subnets = IPAM?.Config?.flatMap(({ Subnet }) => (Subnet ? ['--subnet', Subnet] : [])) ?? []
  const flags = [...(Internal ? ['--internal'] : []), ...(EnableIPv6 ? ['--ipv6'] : []), ...subnets]
  const projects = groupBy(
    users.filter(isReplica),
    ({ Labels }) => Labels[composeLabels.project] ?? '',
  )
  const steps = [
    ...(running.length > 0 ? [shellLine(['docker', 'stop', ...running])] : []),
    shellLine(['docker', 'network', 'rm', Name]),
    shellLine(['docker', 'network', 'create', '-d', driver, ...flags, Name]),
    ...[...projects].map(([name, own]) => recreationOf(project, name, own)),
    ...users
      .filter((one) => !isReplica(one))
      .map((one) => `# create the container ${nameOf(one)} again`),
  ]
  const shared = others.length > 0 ? `, and is also used by ${describeUsers(others, project)}` : ''
  return [
    `the external network ${Name} has the driver ${network.Driver}${shared}. Move it, and run this command again:`,
    ...steps.map((step) => `  ${step}`),
  ].join('\n')
}

function recreationOf({ compose }: Project, name: string, replicas: readonly Listed[]): string {
  const services = shellLine([...new Set(replicas.map(serviceOf))])
  try {
    const commands = replicas
      .slice(0, 1)
      .map((newest) => compose.commandFor(filesOf(newest, {}), ['-p', name]))
    return `${commands} up -d --force-recreate ${services}`
  } catch (error) {
    if (!(error instanceof CommandError)) throw error
    return `# recreate these services of project ${name}: ${services}`
  }
}

function strangersOn({ engine, containers, name }: Project, { Name }: Network): readonly Listed[] {
  const isEndedRun = (one: Listed) =>
    one.Labels[composeLabels.project] === name && !isReplica(one) && !isStarted(one)
  return engine.containers.filter(
    (one) => isOn(one, Name) && !containers.includes(one) && !isEndedRun(one),
  )
}

function describeUsers(containers: readonly Listed[], { name }: Project): string {
  const users = containers.map((one) => {
    const project = one.Labels[composeLabels.project]
    return isReplica(one) && project !== name ? `project ${project}` : `container ${nameOf(one)}`
  })
  return [...new Set(users)].join(', ')
}
