/** The check that a project's containers have exactly the policy of its files. */

import { setTimeout as sleep } from 'node:timers/promises'
import type { PolicyInForce } from '../../../api/policy.ts'
import { composeLabels } from '../../../names/compose.ts'
import { policyOptionNames } from '../../../names/option-names.ts'
import { directions } from '../../../topology/policy/entry.ts'
import type { Client } from '../../client.ts'
import { CommandError } from '../error.ts'
import { type Config, labelOf, type UsedNetwork } from './config.ts'
import type { Coverage } from './coverage.ts'
import { isReplica, type Listed, nameOf, serviceOf } from './docker.ts'
import { listsOf, modeOf, networksWithOption, readPolicies, writtenOf } from './lists.ts'
import type { Project } from './project.ts'
import { findMoving } from './recreate.ts'

/** The agent learns the name of a container shortly after its start. */
const limits = { namedMs: 10_000, pollMs: 100 } as const

/** Waits until Docker and the agent agree with some files. @throws CommandError with the difference */
export async function verify(
  client: Client,
  project: Project,
  config: Config,
  covered: Coverage['services'],
): Promise<void> {
  const { docker, name } = project
  const [moving] = findMoving(project, config, await docker.networks())
  if (moving !== undefined)
    throw new CommandError(`network ${moving.Name} still has the driver ${moving.Driver}`)
  for (const endMs = performance.now() + limits.namedMs; ; await sleep(limits.pollMs)) {
    const [all, policies] = await Promise.all([docker.containers(), readPolicies(client, name)])
    const own = all.filter((one) => isReplica(one) && one.Labels[composeLabels.project] === name)
    const [difference] = own
      .filter((one) => Object.hasOwn(config.services, serviceOf(one)))
      .flatMap((one) => differencesOf(one, config, covered.get(serviceOf(one)) ?? [], policies))
    if (difference === undefined) return
    if (performance.now() > endMs) throw new CommandError(difference)
  }
}

function differencesOf(
  container: Listed,
  config: Config,
  networks: readonly UsedNetwork[],
  policies: readonly PolicyInForce[],
): readonly string[] {
  const name = nameOf(container)
  const service = config.services[serviceOf(container)] ?? {}
  const lacking = Object.values(policyOptionNames).filter((key) => {
    const text = labelOf(service, key)
    return text !== undefined && !text.includes('$') && text !== container.Labels[key]
  })
  if (lacking.length > 0) return [`${name} does not have the label ${lacking[0]} of the files`]
  if (
    service.network_mode?.startsWith('service:') &&
    !container.HostConfig?.NetworkMode?.startsWith('container:')
  )
    return [`${name} has not joined the network of ${service.network_mode}`]
  const lists = listsOf(config, serviceOf(container))
  return (container.State === 'running' ? networks : []).flatMap(({ key, name: network }) => {
    const policy = policies.find((one) => one.container === name && one.network === network)
    if (policy === undefined || policy.mode !== modeOf(service) || policy.interface !== undefined)
      return `${name} is not in the intended mode on ${network}; midonet status gives the reason`
    return directions
      .filter(
        (direction) => !networksWithOption(service, policyOptionNames[direction]).includes(key),
      )
      .filter((direction) => {
        const inForce = policy[direction]?.map(({ entry }) => entry)
        const written = writtenOf(policy)[direction]
        const wanted = lists[direction]
        if (wanted === undefined) return false
        const lacks = (entry: string) => !inForce?.includes(entry) && !written?.includes(entry)
        return (
          written === undefined ||
          written.some((entry) => !wanted.includes(entry)) ||
          wanted.some(lacks)
        )
      })
      .map((direction) => `${name} has another ${direction} list on ${network} than the files`)
  })
}
