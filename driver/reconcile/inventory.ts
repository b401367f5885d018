/**
 * Docker's networks and their endpoints. A network's listing can omit running containers, for example after a
 * Docker restart with live restore. Only then is the container list requested too.
 */
import type { DriverContext } from '../context.ts'
import type { DockerNetwork, DockerView } from '../engine/docker.ts'

/** Adds the endpoints that appear only in Docker's container list to the networks. @throws DockerError */
export async function withContainers(
  docker: DockerView,
  networks: readonly DockerNetwork[],
  context: Pick<DriverContext, 'store' | 'host'>,
): Promise<readonly DockerNetwork[]> {
  if (docker.containers === undefined || !lacksAny(networks, context)) return networks
  const containers = await docker.containers()
  return networks.map((network) => {
    const listed = new Set(network.endpoints.map(({ id }) => id))
    const others = containers.flatMap(({ name: container, endpoints }) =>
      endpoints
        .filter((one) => one.network === network.id && !listed.has(one.id))
        .map(({ id, addresses }) => ({ id, container, addresses })),
    )
    return others.length === 0
      ? network
      : { ...network, endpoints: [...network.endpoints, ...others] }
  })
}

/** Returns whether an endpoint or address of this host's Docker is missing from all network listings. */
function lacksAny(
  networks: readonly DockerNetwork[],
  { store, host }: Pick<DriverContext, 'store' | 'host'>,
): boolean {
  const endpoints = networks.flatMap((network) => network.endpoints)
  const ids = new Set(endpoints.map(({ id }) => id))
  const used = new Set([
    ...networks.flatMap(({ reserved }) => reserved),
    ...endpoints.flatMap(({ addresses }) => addresses),
  ])
  return (
    store.list('endpoint').some((one) => !one.cni && one.host === host && !ids.has(one.id)) ||
    store
      .list('address')
      .some((one) => !one.gateway && (one.host ?? host) === host && !used.has(one.address))
  )
}
