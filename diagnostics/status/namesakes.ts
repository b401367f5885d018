/**
 * The note about networks that have the name of a separate network on another host. That is the result of one Compose
 * file without a multi-host network. It is also correct for independent copies of a project, so it is not a problem.
 */
import { composeVersionOf } from '../../driver/container/record.ts'
import type { DockerNetwork } from '../../driver/engine/docker.ts'
import type { Names } from '../../names/names.ts'
import { andMore } from '../../problems/catalog.ts'
import { escapeControls } from '../../text/escape.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Network } from '../../topology/model.ts'
import { composeFormOf, networkNameKey } from '../../topology/named-network.ts'
import type { Reader } from '../../topology/store/store.ts'

/** Returns one sentence for all such networks of a host, or undefined if it has none. */
export function describeNamesakes(
  reader: Reader,
  hostId: string,
  names: Names,
  listed: readonly DockerNetwork[],
): string | undefined {
  const networks = reader
    .list('network')
    .filter(({ id, host, cni }) => host !== undefined && cni === undefined && names.has(id))
  const pairs = [...groupBy(networks, ({ id }) => names.get(id) ?? '')].flatMap(([name, all]) => {
    const own = all.find(({ host }) => host === hostId)
    const other = own && all.find((other) => other.host !== hostId && isSeparate(own, other))
    if (own === undefined || other === undefined) return []
    const network =
      networkNameKey in own.options ? undefined : listed.find(({ id }) => id === own.id)
    return [{ name, host: other.host ?? '', cause: network ? describeCause(network) : '' }]
  })
  const [first] = pairs.sort(
    (a, b) => b.cause.length - a.cause.length || a.name.localeCompare(b.name),
  )
  if (first === undefined) return undefined
  const { name, cause } = first
  const host = reader.get('host', first.host)?.name ?? first.host
  return escapeControls(
    `network ${name}${andMore(pairs.length - 1)} is separate from the network of that name on host ${host}. ` +
      `${cause}If they should be one, remove both, and run midonet network create ${name} on each host. ` +
      `In Compose, then declare the network as: ${composeFormOf(name)}`,
  )
}

/** Returns a sentence if Compose may have dropped the option that joins the networks. It leaves no trace of that. */
function describeCause(network: DockerNetwork): string {
  const [version, major = 0, minor = 0] =
    /^(\d+)\.(\d+)/.exec(composeVersionOf(network) ?? '') ?? []
  const number = Number(major) * 1_000 + Number(minor)
  if (network.ipamDriver !== network.driver || number < 2_000 || number >= 5_005) return ''
  return `Compose ${version} ignores ipam.options, so ${networkNameKey} has no effect there. `
}

/** Networks that share a router are connected, and those whose bridges the user has named are separate on purpose. */
function isSeparate(network: Network, other: Network): boolean {
  const isNamed = ({ options }: Network) =>
    networkNameKey in options || 'org.midonet.bridge' in options
  const isRouted = network.router !== undefined && network.router === other.router
  return network.bridge !== other.bridge && !isRouted && !(isNamed(network) && isNamed(other))
}
