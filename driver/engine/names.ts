/** What people call networks and containers, by the ids that our texts have. */

import type { Reader } from '../../topology/store/store.ts'
import type { DockerNetwork } from './docker.ts'

/** Docker's names of networks, and of containers by their endpoints' ids. */
export function namesIn(networks: readonly DockerNetwork[]): Map<string, string> {
  const containers = networks.flatMap(({ endpoints }) => endpoints)
  return new Map([
    ...networks.map(({ id, name }) => [id, name] as const),
    ...containers.flatMap(({ id, container }) =>
      container === id ? [] : [[id, container] as const],
    ),
  ])
}

/** The same of what this host's Docker does not know: what is at other hosts, or attached by CNI. */
export function namesInStore(reader: Reader): readonly (readonly [string, string])[] {
  return [
    ...reader.list('dockerName').map(({ id, names }) => [id, names[0] ?? id] as const),
    ...reader.list('network').flatMap(({ id, cni }) => (cni ? [[id, cni.name] as const] : [])),
    ...reader
      .list('endpoint')
      .flatMap(({ id, cni }) => (cni ? [[id, cni.container] as const] : [])),
  ]
}
