/**
 * The network namespace of the metadata proxy. The namespace is anonymous, contains only the proxy, and
 * disappears with the agent, so VMs cannot use it to reach the host or its other services.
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

/** Starts the proxy and returns a function that stops it. @throws LinkError, SystemCallError */
export async function openMetadataProxy(
  store: Store,
  links: Links,
  nova: Nova,
): Promise<() => void> {
  const server = createMetadataProxy(store, nova)
  const namespace = inNewNamespace(() => {
    // Without an address, Node.js opens the socket synchronously, and therefore in this namespace.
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

/** Creates or deletes the proxy's port in the topology. @throws StoreError */
export async function reconcileMetadataPort(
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
