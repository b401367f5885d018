/**
 * Where this host's metadata proxy listens: in a network namespace without a name, which holds nothing
 * else and goes with the agent. Machines reach neither the host nor its other services by it.
 */
import { once } from 'node:events'
import type { ContainerLinks, Links } from '../../datapath/link.ts'
import { openContainer } from '../../datapath/linux/container-link.ts'
import { inNewNamespace } from '../../datapath/linux/namespace.ts'
import { createMetadataProxy, type Nova } from '../../driver/neutron/metadata-proxy.ts'
import { formatMac } from '../../packet/address.ts'
import {
  metadataAddress,
  metadataMac,
  metadataPortId,
  metadataTcpPort,
} from '../../topology/metadata.ts'
import type { Store } from '../../topology/store/store.ts'
import { bindPort } from '../../topology/tunnel.ts'

const [outer, inner] = ['midonet-meta', 'eth0']

/** Starts the proxy; returns what ends it. @throws LinkError, SystemCallError */
export async function openMetadataProxy(
  store: Store,
  links: Links,
  nova: Nova,
): Promise<() => void> {
  const server = createMetadataProxy(store, nova)
  const namespace = inNewNamespace(() => {
    // Without an address Node.js opens the socket at once, and so here.
    server.listen(metadataTcpPort)
    return openContainer({ path: '/proc/thread-self/ns/net' })
  })
  const close = () => {
    server.close()
    server.closeAllConnections()
    links.remove(outer)
  }
  try {
    await once(server, 'listening')
    links.remove(outer)
    connect(namespace)
    return close
  } catch (error) {
    close()
    throw error
  } finally {
    namespace.close()
  }
}

function connect(namespace: ContainerLinks): void {
  namespace.createVeth({ name: outer, peerName: inner, peerMac: formatMac(metadataMac), mtu: 1500 })
  namespace.addAddress(inner, `${metadataAddress}/30`)
  namespace.setUp(inner)
  namespace.addRoute(inner, { dst: '0.0.0.0/0', gw: '169.254.169.253' })
}

/** Gives the proxy its port in the topology, or takes it away. @throws StoreError */
export async function tendMetadataPort(
  store: Store,
  host: string,
  isWanted: boolean,
): Promise<void> {
  const id = metadataPortId(host)
  if ((store.get('binding', id) !== undefined) === isWanted) return
  await store.transact((draft) => {
    if (isWanted) {
      draft.put('bridge', { id, adminUp: true })
      draft.put('port', { id, kind: 'bridge', bridge: id, adminUp: true })
      bindPort(draft, { id, host, interface: outer })
    } else for (const kind of ['binding', 'port', 'bridge'] as const) draft.delete(kind, id)
  })
}
