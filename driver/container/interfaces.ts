/** The interfaces of a Docker container, with the settings of their networks. */
import { policyOptionNames } from '../../names/option-names.ts'
import type { Network } from '../../topology/model.ts'
import { directions } from '../../topology/policy/entry.ts'
import type { Reader } from '../../topology/store/store.ts'
import { isDriver, type NetworkSummary } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import type { NetworkSummaries } from '../engine/network-summaries.ts'
import { bypassesGroups } from '../model/endpoint/endpoint.ts'
import { type Interface, nameOf } from './exposure.ts'
import { meantLabel } from './label-keys.ts'
import { type Attachment, type Container, composeNetworkOf, type Options } from './record.ts'

/** The network through which Docker gives egress to containers whose own networks have no gateway. */
export const gatewayBridge = 'docker_gwbridge'

/** The sources of the interfaces. */
export interface InterfaceSources {
  readonly store: Reader
  readonly docker: Pick<DockerMirror, 'names' | 'driver'>
  readonly summaries: Pick<NetworkSummaries, 'find'>
  /** Returns the options of an attachment, including those that it has lost. */
  readonly optionsOf: (attachment: Attachment) => Options
}

/** Returns the interfaces that a container has, or gets with its start. An unknown network is another driver's. */
export function interfacesOf(
  sources: InterfaceSources,
  container: Container,
): readonly Interface[] {
  const { summaries } = sources
  const listed = container.networks
    .filter(({ name }) => name !== 'host' && name !== 'none')
    .map((attachment) => interfaceOf(sources, container, attachment))
  const lackingGateway = listed.filter((one) => mayLackGateway(sources, one))
  if (lackingGateway.length === 0) return listed
  // Docker lists this interface only with the network. It is open if the network for which Docker adds it is.
  const served = lackingGateway.find(({ driver }) => driver !== 'implicit')
  const id = summaries.find({ id: '', name: gatewayBridge })?.id
  const implicit = { driver: 'implicit', options: {}, defaults: {}, isHome: false } as const
  return [...listed, { network: gatewayBridge, id, key: served && nameOf(served), ...implicit }]
}

function interfaceOf(
  sources: InterfaceSources,
  container: Container,
  attachment: Attachment,
): Interface {
  const summary = sources.summaries.find(attachment)
  const stored = findStored(sources, attachment, summary)
  const network = summary?.name ?? attachment.name
  const id = summary?.id ?? stored?.id ?? (attachment.id || undefined)
  const project = container.service?.project ?? container.source?.project
  const key = project === undefined ? undefined : keyIn(project, network, summary)
  const { createdOn = '' } = container
  const isFirst = [network, attachment.name, id].includes(
    createdOn === 'default' ? 'bridge' : createdOn,
  )
  const isOwn = stored !== undefined || isDriver(summary?.driver, sources.docker.driver)
  const isIngress =
    summary?.isIngress ?? (network === 'ingress' && container.swarmService !== undefined)
  const defaults = stored?.options ?? summary?.options ?? {}
  return {
    network,
    id,
    key,
    driver: isOwn ? 'midonet' : isIngress ? 'implicit' : 'other',
    options: sources.optionsOf(attachment),
    defaults,
    strayLabel: findStrayLabel(summary?.labels ?? {}, defaults),
    isHome:
      isFirst ||
      key !== undefined ||
      (createdOn.length >= 12 && id?.startsWith(createdOn) === true),
  }
}

/** While Docker starts, it lists no networks, and only the store knows the names. */
function findStored(
  { store, docker }: InterfaceSources,
  { id, name }: Attachment,
  summary: NetworkSummary | undefined,
): Network | undefined {
  if (summary !== undefined || id !== '') return store.get('network', summary?.id ?? id)
  return store
    .list('network')
    .find((network) => network.id === name || docker.names.get(network.id) === name)
}

/** Returns the key of a network in the Compose file of a project, if that has created it. */
function keyIn(
  project: string,
  name: string,
  summary: NetworkSummary | undefined,
): string | undefined {
  if (summary === undefined)
    return name.startsWith(`${project}_`) ? name.slice(project.length + 1) : undefined
  const origin = composeNetworkOf(summary)
  return origin?.project === project ? origin.key : undefined
}

/** Drivers never receive the labels of a network. */
function findStrayLabel(labels: Options, defaults: Options): string | undefined {
  const missing: readonly string[] = directions
    .map((direction) => policyOptionNames[direction])
    .filter((key) => !(key in defaults))
  return Object.keys(labels).find((key) => missing.includes(meantLabel(key) ?? key))
}

function mayLackGateway(
  { store, summaries }: InterfaceSources,
  { id = '', network, driver }: Interface,
): boolean {
  if (driver !== 'midonet')
    return !['bridge', 'macvlan', 'ipvlan'].includes(
      summaries.find({ id, name: network })?.driver ?? '',
    )
  const stored = store.get('network', id)
  return stored !== undefined && bypassesGroups(stored)
}
