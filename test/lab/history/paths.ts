/** The connections that the history test tries, and the oracle's verdict on each. */

import { hostAddress, outsideAddress } from '../engine.ts'
import type { BalancerSpec } from '../stage/balancer.ts'
import { type Application, type Direction, isBridge, networkOf } from './application.ts'
import type { Container } from './containers.ts'
import { type Peer, type Port, passes } from './oracle.ts'
import { ports, type Reached, web } from './station.ts'
import type { World } from './world.ts'

/** One end of a path. Its network is undefined if it is not a container, or has no route. */
interface End {
  readonly container?: Container | undefined
  readonly network?: string | undefined
  readonly address: string
}

export interface Path {
  readonly client: End
  readonly server: End
  readonly port: Port
  /** The name of an external server. */
  readonly domain?: string | undefined
  /** The port of the host to which a client outside connects. */
  readonly published?: number
  /** The index of the host with that port. The default is the server's host. */
  readonly entry?: number
  /** The VIP through which the client reaches the server. */
  readonly vip?: string
}

/** A public client and a neighbor of the host. */
const outsiders = ['44.1.9.9', outsideAddress]

function pathsBetween(from: Container, to: Container): Path[] {
  return to.addresses.flatMap((address) => {
    const server = { container: to, network: networkOf(address), address }
    const own = from.addresses.find(
      (source) =>
        networkOf(source) === server.network && source.includes(':') === address.includes(':'),
    )
    const client = { container: from, network: own && server.network, address: own ?? '' }
    // Networks are isolated whatever the lists say, so one port is enough there.
    return (own ? ports : [web]).map((port) => ({ client, server, port }))
  })
}

export function pathsOf({ containers: all, answers, application }: World): Path[] {
  const external = [...answers, [undefined, outsideAddress], [undefined, hostAddress]] as const
  return all.flatMap((container) => {
    const end = { container, network: container.gateway, address: '' }
    const { published } = application.services.find(({ name }) => name === container.service) ?? {}
    const inbound = (address: string) =>
      published && !container.isOneOff && !container.isHook
        ? [{ client: { address }, server: end, port: web, published }]
        : []
    return [
      ...all.flatMap((other) => (other === container ? [] : pathsBetween(container, other))),
      ...external.flatMap(([domain, address]) =>
        ports.map((port) => ({ client: end, server: { address }, port, domain })),
      ),
      ...outsiders.flatMap(inbound),
    ]
  })
}

/** Returns the paths through a load balancer whose members are addresses of one container. */
export function pathsThrough(world: World, container: Container, spec: BalancerSpec): Path[] {
  const { vips, members, port = 0, published } = spec
  const inside = pathsOf(world).flatMap((path) => {
    const vip = vips[members.indexOf(path.server.address)]
    return vip !== undefined && [0, path.port.number].includes(port) ? { ...path, vip } : []
  })
  const server = { container, network: container.gateway, address: '' }
  const inbound = published && {
    server,
    port: web,
    published: published.hostPort,
    vip: vips[0] ?? '',
  }
  const outside = world.machines.flatMap(({ index: entry }) =>
    inbound ? outsiders.map((address) => ({ ...inbound, client: { address }, entry })) : [],
  )
  return [...inside, ...outside]
}

/** Returns the path that a connection has really taken. Routes and addresses can change during an attempt. */
export function pathTaken(path: Path, reached: Reached, all: readonly Container[]): Path {
  const endOf = (container: Container | undefined, address: string) => ({
    container,
    network: networkOf(address),
    address,
  })
  const { container: meant } = path.server
  const server = meant?.id === reached.server ? meant : all.find(({ id }) => id === reached.server)
  return {
    ...path,
    client: endOf(path.client.container, reached.clientAddress),
    server: endOf(server, reached.serverAddress),
  }
}

function isAllowedBy(
  files: readonly Application[],
  { client, server, port, vip }: Path,
  peerOf: (end: End) => Peer,
  isExempt: (container: Container) => boolean,
): boolean {
  // Compose updates one container after the other, so each end may follow a different file.
  const allows = ({ container, network = '' }: End, direction: Direction, peer: Peer) =>
    container === undefined ||
    files.some((file) =>
      passes(
        file,
        { service: container.service, network, isExempt: isExempt(container) },
        direction,
        peer,
        port,
      ),
    )
  // The client's list sees the VIP, and the server's list sees the real client.
  const dialed = vip === undefined ? peerOf(server) : { address: vip, names: [] }
  return allows(client, 'egress', dialed) && allows(server, 'ingress', peerOf(client))
}

function crossesNetworks({ client, server }: Path): boolean {
  return (
    client.container !== undefined &&
    server.container !== undefined &&
    client.network !== server.network
  )
}

/** Returns whether the connection must work once the application has recovered. */
export function mustWork(application: Application, path: Path): boolean {
  const { client, server } = path
  const leavesInternalBridge = application.bridges?.some(
    ({ name, isInternal }) => isInternal && (client.network === name) !== (server.network === name),
  )
  if (crossesNetworks(path) || leavesInternalBridge) return false
  const peerOf = ({ container, network = '', address }: End) => ({
    address,
    names: container?.namesOn(network),
    domain: path.domain,
  })
  // A reconnect may end an exemption.
  return isAllowedBy([application], path, peerOf, () => false)
}

/** Returns whether the connection may work while Compose goes from one of the files to another. */
export function mayWork(files: readonly Application[], path: Path): boolean {
  const { domain = '', client, server } = path
  // Docker 20.10 does not isolate its bridge networks for IPv6.
  const isDockers = files.some((file) =>
    [client, server].every(({ network }) => isBridge(file, network)),
  )
  if (crossesNetworks(path) && !isDockers) return false
  const peerOf = ({ container, address }: End) => ({
    address,
    names: container?.possibleNames,
    domain: client.container?.asked.has(domain) ? domain : undefined,
    unaskedDomain: domain,
  })
  return isAllowedBy(files, path, peerOf, ({ isExempt }) => isExempt)
}

export function describe({ client, server, port, domain, published, entry, vip }: Path): string {
  const from = client.container?.name ?? client.address
  const to = server.container?.name ?? domain
  const host = entry === undefined ? '' : ` of h${entry + 1}`
  const address = vip === undefined ? server.address : `VIP ${vip}`
  const where = published ? `published port ${published}${host}` : address
  const through = client.network ?? server.network ?? 'no network'
  return `${from} to ${to ? `${to} (${where})` : where} ${port.number}/${port.protocol} on ${through}`
}
