/**
 * The note about Swarm services with a policy and a port in ingress mode. Swarm attaches their tasks to its own
 * network, where no list applies. That is Swarm's default, and as a permanent problem it would hide the real ones.
 */
import type { DockerContainer } from '../../driver/engine/docker.ts'
import { isRoutingMesh } from '../../driver/reconcile/policy-problems.ts'
import { andMore } from '../../problems/catalog.ts'
import { escapeControls } from '../../text/escape.ts'
import { isEnforced } from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'

/** Returns one sentence for all such services of a host, or undefined if it has none. */
export function describeRoutingMesh(
  reader: Reader,
  containers: readonly DockerContainer[],
): string | undefined {
  const services = containers
    .filter((task) => task.endpoints.some((endpoint) => isRoutingMesh(task, endpoint)))
    .filter(({ endpoints }) =>
      endpoints.some(({ id }) => isEnforced(reader.get('endpoint', id)?.policy)),
    )
    .map(({ name }) => name.split('.')[0])
  const [first, ...others] = [...new Set(services)].sort()
  if (first === undefined) return undefined
  return escapeControls(
    `service ${first}${andMore(others.length)}: its network policy does not apply to Swarm's network ingress, on ` +
      'which all services with published ports reach each other. To avoid that, publish its ports with mode=host',
  )
}
