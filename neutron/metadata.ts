/** The network namespace and the port of the metadata proxy. */
import { once } from 'node:events'
import type { Links } from '../datapath/link.ts'
import { ServiceNamespace } from '../datapath/linux/service-namespace.ts'
import { reconcileServicePort } from '../driver/service-port.ts'
import { formatMac } from '../packet/address.ts'
import {
  metadataAddress,
  metadataMac,
  metadataPortId,
  metadataTcpPort,
} from '../topology/metadata.ts'
import type { Store } from '../topology/store/store.ts'
import { createMetadataProxy, type Nova } from './metadata-proxy.ts'

const linkName = 'midonet-meta'

/** Starts the proxy and returns a function that stops it. @throws LinkError, SystemCallError */
export async function openMetadataProxy(
  store: Store,
  links: Links,
  nova: Nova,
): Promise<() => void> {
  const server = createMetadataProxy(store, nova)
  const namespace = new ServiceNamespace(links, {
    name: linkName,
    mac: formatMac(metadataMac),
    cidr: `${metadataAddress}/30`,
    gateway: '169.254.169.253',
  })
  const close = () => {
    server.close()
    server.closeAllConnections()
    namespace.close()
  }
  try {
    // Without an address, Node.js opens the socket synchronously, and therefore in this namespace.
    namespace.enter(() => server.listen(metadataTcpPort))
    await once(server, 'listening')
    return close
  } catch (error) {
    close()
    throw error
  }
}

/** Creates or deletes the proxy's port in the topology. @throws StoreError */
export function reconcileMetadataPort(
  store: Store,
  host: string,
  isWanted: boolean,
): Promise<void> {
  const binding = { id: metadataPortId(host), host, interface: linkName }
  return reconcileServicePort(store, binding, isWanted)
}
