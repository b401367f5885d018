/** The containers whose DNS server is the forwarder: whether there may be any, and which of them cannot reach it. */
import type { Core } from '../../../core/core.ts'
import { type DockerContainer, DockerError } from '../../../driver/engine/docker.ts'
import { limits as mirrorLimits } from '../../../driver/engine/mirror.ts'
import type { Problem } from '../../../problems/index.ts'
import { orAfter } from '../../../runtime/wait.ts'
import { isWithin } from '../../../topology/cidr.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'

type Dependencies = Pick<Core, 'store' | 'docker' | 'containers'>

/** Returns a problem for each container with dockerd's servers whose networks bypass the host's routing. */
export async function findUnreachable(
  core: Dependencies & Pick<Core, 'links'>,
): Promise<readonly Problem[]> {
  const { store, docker, links } = core
  const bridged = links
    .addresses()
    .filter((address) => links.find(address.interface)?.kind === 'bridge')
  // An endpoint without addresses is on the host's network, or on none.
  const isRouted = ({ network, addresses }: DockerContainer['endpoints'][number]) =>
    store.get('network', network) !== undefined ||
    addresses.length === 0 ||
    addresses.some((address) => bridged.some(({ cidr }) => isWithin(address, cidr)))
  const others = (docker.containers ?? []).filter(
    ({ endpoints }) => endpoints.length > 0 && !endpoints.some(isRouted),
  )
  if (others.length === 0) return []
  // Containers of other drivers, such as overlay, have a gateway bridge that Docker does not list.
  const drivers = ['macvlan', 'ipvlan', 'bridge']
  const lists = await Promise.all(drivers.map((driver) => docker.client.networks(driver)))
  const unrouted = new Set(
    lists.flat().flatMap((network) => (drivers.includes(network.driver) ? network.id : [])),
  )
  const suspects = others.filter(({ endpoints }) =>
    endpoints.every((endpoint) => unrouted.has(endpoint.network)),
  )
  return (await withDefaultServers(core, suspects)).map(({ name, endpoints }) => ({
    code: 'dns-forwarder-unreachable',
    container: name,
    network: endpoints[0]?.networkName ?? '',
    server: dnsProxyAddress,
  }))
}

/**
 * Returns whether dockerd has given the proxy's address to a running container. An agent that cannot read the
 * settings of dockerd has no other sign of them.
 */
export async function hasInherited(core: Dependencies): Promise<boolean> {
  const { store, docker } = core
  const { directory } = core.containers
  const containers = docker.containers ?? []
  if (containers.length === 0) return false
  await orAfter(mirrorLimits.commandMs, directory.refresh(), undefined)
  // From version 26, a comment names the servers behind Docker's own resolver.
  const namesProxy = (id: string) =>
    directory
      .resolvConfOf(id)
      ?.split(/[\s[\]]/)
      .includes(dnsProxyAddress)
  const users = containers.filter(
    ({ id, endpoints }) =>
      endpoints.some((endpoint) => store.get('endpoint', endpoint.id)?.usesDnsProxy) ||
      namesProxy(id),
  )
  // A container in the namespace of another has no endpoint, and has the servers of that container.
  const owners = users.filter(({ endpoints }) => endpoints.length > 0)
  return (await withDefaultServers(core, owners)).length > 0
}

/** Returns false only if Docker confirms that all running containers have started after a Unix time in milliseconds. */
export async function mayHaveStartedBefore(core: Dependencies, ms: number): Promise<boolean> {
  const { docker } = core
  const { inspections, records } = core.containers
  const hasOlder = async (containers: readonly DockerContainer[] | undefined) => {
    if (containers === undefined) return true
    const owners = containers.filter(({ endpoints }) => endpoints.length > 0)
    await inspections.update(owners)
    return !owners.every(({ id }) => (records.get(id)?.startedMs ?? 0) > ms)
  }
  if (docker.mayBeStarting || (await hasOlder(docker.containers))) return true
  // The last listing may be that of an earlier dockerd. The mirror reports a Docker that does not respond.
  const fresh = docker.client.containers().catch((error) => {
    if (error instanceof DockerError) return undefined
    throw error
  })
  return hasOlder(await orAfter(mirrorLimits.commandMs, fresh, undefined))
}

async function withDefaultServers(
  { containers: { inspections, records } }: Dependencies,
  containers: readonly DockerContainer[],
): Promise<readonly DockerContainer[]> {
  await inspections.complete(containers.map(({ id }) => id))
  return containers.filter(({ id }) => records.get(id)?.config?.dnsServers.length === 0)
}
