/** The lookup of a multi-host network by name. Each attached host has its own network object, on the same bridge. */
import type { Bridge, DockerName, Network } from './model.ts'

/** The network option and IPAM option that names a multi-host network. */
export const networkNameKey = 'org.midonet.network'

/** Returns the declaration with which a Compose file uses an existing network, as one line of YAML. */
export function composeFormOf(name: string): string {
  const isPlain = /^[a-z][\w.-]*$/i.test(name) && !/^(true|false|null|yes|no|on|off)$/i.test(name)
  return `{name: ${isPlain ? name : JSON.stringify(name)}, external: true}`
}

/** The objects in which names are found. */
export interface NamedObjects {
  readonly networks: readonly Network[]
  readonly bridges: readonly Bridge[]
  readonly names: readonly DockerName[]
}

/**
 * Returns the networks with a name: those on the bridge of that name, else those created with that name, else those
 * that have it in Docker. The result includes all other networks on their bridges. The bridge comes first, because
 * a joining host resolves a conflict of names by renaming its bridge.
 */
export function networksNamed(
  { networks, bridges, names }: NamedObjects,
  name: string,
): readonly Network[] {
  const bridge = bridges.find((bridge) => bridge.name === name)
  const inDocker = new Set(
    names.filter((candidate) => candidate.names[0] === name).map(({ id }) => id),
  )
  const found = [
    networks.filter((network) => network.bridge === bridge?.id),
    networks.filter(({ options }) => options[networkNameKey] === name),
    networks.filter(({ id, swarm }) => inDocker.has(id) && swarm !== true),
  ].find(({ length }) => length > 0)
  const used = new Set(found?.map((network) => network.bridge))
  return networks.filter((network) => used.has(network.bridge))
}

/** Returns the subnets of both address families. */
export function subnetsOf({
  subnets,
  subnets6,
}: Pick<Network, 'subnets' | 'subnets6'>): Network['subnets'] {
  return [...subnets, ...subnets6]
}
