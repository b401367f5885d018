/** The ports of the agent's proxies. Each has the id of its own bridge, and no user has created either. */
import { metadataPortId } from './metadata.ts'
import { dnsProxyPortId } from './policy/dns-proxy.ts'

/** Returns whether a port, bridge or binding is that of a host's DNS proxy. */
export function isOfDnsProxy(id: string): boolean {
  return id.startsWith(dnsProxyPortId(''))
}

/** Returns whether a port, bridge or binding is that of any proxy. */
export function isOfServicePort(id: string): boolean {
  return isOfDnsProxy(id) || id.startsWith(metadataPortId(''))
}
