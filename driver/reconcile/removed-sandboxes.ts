/**
 * Detection of containers whose network namespace Docker has unmounted. The sockets of a killed container keep its
 * namespace, and thus its link, for minutes while they retransmit, so an attached link does not prove that it runs.
 */
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import type { Endpoint } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { DriverState } from '../context.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { isAttached } from './diff.ts'
import type { ReadSandbox } from './finding.ts'

/** The number of namespaces that one pass tries to enter. */
const probedMax = 16

/** Returns a test of whether a Docker endpoint's link leads to a namespace that has outlived its container. */
export function findRemovedSandboxes(
  scope: Scope,
  { store, host, links }: Pick<DriverState, 'store' | 'host' | 'links'>,
  docker: DockerMirror,
  read: ReadSandbox | undefined,
): (endpoint: Endpoint) => boolean {
  const stateOf = ({ sandbox, cni }: Endpoint) =>
    sandbox === undefined || cni !== undefined ? undefined : read?.(sandbox)
  const isReadable = (endpoint: Endpoint) => typeof stateOf(endpoint) === 'object'
  // An agent that does not see Docker's mounts would take every container for removed.
  let seesMounts = false
  scope.loop({
    name: 'docker-sandbox-access',
    triggers: [onEvent(docker.updates, (update) => update === 'containers' && !seesMounts)],
    pass: () => {
      seesMounts ||= referrers(store, 'endpoint', 'host', host).slice(0, probedMax).some(isReadable)
    },
  })
  return (endpoint) =>
    seesMounts && isAttached(links.find(endpoint.interface ?? '')) && stateOf(endpoint) === 'gone'
}
