/** The checks of a starting Swarm task. Only a manager can read its service, so a worker has fewer. */
import { describeRoutingMesh } from '../../problems/exposure.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DockerClient } from '../engine/docker.ts'
import { within } from '../error.ts'
import { canPublish } from '../model/balance/service-pool.ts'
import { limits } from './examine.ts'
import type { Examined } from './examined.ts'
import { BypassError, nameOf } from './exposure.ts'
import { gatewayBridge } from './interfaces.ts'
import { listKeys, meantLabel } from './label-keys.ts'

/** The dependencies of the checks. */
export interface TaskCheckDependencies {
  readonly store: Reader
  readonly client: Pick<DockerClient, 'service'>
}

/** Rejects a task whose list is on its service, or whose ports the closed routing mesh serves. @throws BypassError */
export async function checkTask(
  { store, client }: TaskCheckDependencies,
  { container, exposure }: Examined,
): Promise<void> {
  if (container.swarmService === undefined) return
  // A manager without a leader knows no more than a worker, and must not keep tasks without a policy from starting.
  const request = client.service(container.swarmService)
  const service = await within(limits.waitMs, 'no response', request).catch(() => undefined)
  const label = service?.ownLabels?.find((key) => listKeys.includes(meantLabel(key) ?? key))
  if (service !== undefined && label !== undefined)
    throw new BypassError({
      code: 'service-label-ignored',
      service: service.name,
      label: label.slice(0, 80),
    })
  const mesh = exposure.closed.find(
    ({ driver, network }) => driver === 'implicit' && network !== gatewayBridge,
  )
  if (mesh === undefined) return
  const isServed = exposure.interfaces
    .map(({ id }) => store.get('network', id))
    .some((network) => network?.swarm === true && canPublish(network))
  if (isServed && !service?.ports.some(({ protocol }) => protocol === 'sctp')) return
  const cause = isServed ? 'SCTP' : 'them for internal networks and provider routers'
  throw BypassError.of(
    container.name,
    describeRoutingMesh(cause, [...exposure.unfiltered, mesh].map(nameOf)),
  )
}
