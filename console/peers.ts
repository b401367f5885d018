/** The containers and services behind the ends of a connection. */
import type { TopologyView } from '../api/console-view.ts'
import { namesOf } from '../api/inspect-text.ts'
import type { Connection, ContainerRef, FlowContainer, Peer } from '../api/inspect-view.ts'

/** Returns the key of a container. */
export function keyOf({ name, host }: ContainerRef): string {
  return `${name}\n${host}`
}

/** Returns a function that finds the endpoint that a peer used. */
export function endpointFinder(topology: TopologyView) {
  const containerOf = containerFinder(topology)
  return (peer: Peer, address: string) => {
    const endpoints = containerOf(peer)?.endpoints
    return endpoints?.find(({ addresses }) => addresses.includes(address)) ?? endpoints?.[0]
  }
}

/** Returns a function that finds the running container of a peer. */
export function containerFinder({ containers }: TopologyView) {
  const byKey = new Map(containers.map((container) => [keyOf(container), container]))
  return (peer: Peer) => (peer.type === 'container' ? byKey.get(keyOf(peer)) : undefined)
}

/** Returns a function that names both ends of a connection. A service outside `project` has its own project too. */
export function endNamer(topology: TopologyView) {
  const containerOf = containerFinder(topology)
  return (flow: Connection, project: string | undefined) => {
    const { client, server } = flow
    const nameOf = (peer: Peer, recorded: FlowContainer | undefined) => {
      const { service, project: own = project } = containerOf(peer) ?? recorded ?? {}
      if (service === undefined) return peer.type === 'host' ? `host ${peer.name}` : peer.name
      return own === project ? service : `${own}-${service}`
    }
    const dnsNames = server.type === 'outside' ? namesOf(flow).join(' or ') : ''
    return {
      from: nameOf(client, flow.fromContainer),
      to: dnsNames || nameOf(server, flow.toContainer),
    }
  }
}

/** Returns whether a peer is a container that no longer runs. */
export function isRemoved(peer: Peer, address: string): boolean {
  return peer.type === 'other' && address !== '' && peer.name !== address
}
