/** The IPv6 wildcard of ports that were published on IPv4 alone, because a bridge network might have needed it. */
import { isDeepStrictEqual } from 'node:util'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import type { PortMapping } from '../../topology/model.ts'
import { everyAddress } from '../../topology/published.ts'
import type { DriverState } from '../context.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { publish, publisherOf } from '../model/endpoint/endpoint.ts'
import { portSelectionKey, retainPublishedPorts } from '../plugin/ports.ts'

/** Adds the wildcard once Docker lists the container, which has then joined all its networks. */
export function followDeferredIpv6(scope: Scope, state: DriverState, docker: DockerMirror): void {
  const { store, ports, locks } = state
  const isRunning = (id: string) =>
    docker.containers?.some(({ endpoints }) => endpoints.some((endpoint) => endpoint.id === id))
  scope.loop({
    name: 'host-port-ipv6',
    hasCooldown: false,
    triggers: [
      onEvent(docker.updates, () => ports.deferred.size > 0),
      onStore(store, ({ id }) => ports.deferred.has(id)),
    ],
    async pass() {
      for (const id of [...ports.deferred.keys()])
        if (isRunning(id) || store.get('endpoint', id) === undefined)
          await locks.take(id, () => locks.take(portSelectionKey, () => addWildcard(state, id)))
    },
  })
}

/** A mapping stays as it is if the wildcard is in use, because Docker then serves the IPv6 clients. */
async function addWildcard(state: DriverState, id: string): Promise<void> {
  const { store, ports } = state
  const endpoint = store.get('endpoint', id)
  const deferred = ports.deferred.get(id) ?? []
  try {
    const mappings: PortMapping[] = []
    for (const mapping of endpoint?.publications ?? []) {
      const wide = { ...mapping, hostAddress: everyAddress }
      const isWidened =
        endpoint !== undefined &&
        deferred.some((other) => isDeepStrictEqual(other, mapping)) &&
        publisherOf(store, endpoint, wide) === undefined &&
        (await ports.reserve(wide)) === undefined
      mappings.push(isWidened ? wide : mapping)
    }
    await store.transact((draft) => publish(draft, id, mappings))
    ports.deferIpv6(id, [])
  } finally {
    retainPublishedPorts(state)
  }
}
