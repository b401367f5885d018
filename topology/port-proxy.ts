/**
 * The IPv6 clients whose TCP connections the agent proxies (driver/port-proxy/). Filters see the host as the source,
 * and would grant every client what they grant the host. A port is therefore served only if it is open to everyone.
 */
import type { Endpoint } from './model.ts'
import { matchesEntry } from './policy/cover.ts'
import type { PolicyEntry } from './policy/entry.ts'
import { isOfPolicy } from './policy/ids.ts'
import { policyInForce } from './policy/in-force.ts'
import { entriesOf, hasLists } from './policy/list.ts'
import type { Reader } from './store/store.ts'

/** The destination of a proxied connection. */
export interface ProxyTarget {
  /** The address and port to which the proxy connects. In NAT mode, they are those of the uplink. */
  readonly host: string
  readonly port: number
  readonly endpoint: string
  readonly containerPort: number
}

/**
 * The verdict on the clients other than ::1. The ingress list lacks `entryForProxy` if they are `unlisted`, or
 * `observed` in observe mode. They are `filtered` by a security group or another chain.
 */
export type ProxyVerdict = 'allowed' | 'observed' | 'unlisted' | 'filtered'

/** Returns whether the proxy serves the clients with a verdict. */
export function isServed(verdict: ProxyVerdict): verdict is 'allowed' | 'observed' {
  return verdict === 'allowed' || verdict === 'observed'
}

/** Returns the narrowest ingress entry that admits the proxy's clients to a container's port. */
export function entryForProxy(port: number): PolicyEntry {
  return { peer: { kind: 'any' }, protocol: 'tcp', ports: { first: port, last: port } }
}

/** Returns the verdict for a container's port. */
export function judgeProxied(reader: Reader, endpoint: Endpoint, port: number): ProxyVerdict {
  return hasOtherChain(reader, endpoint) ? 'filtered' : judgeByList(reader, endpoint, port)
}

/** Returns the verdict of the ingress list alone. An egress list never matters, because replies pass it. */
export function judgeByList(reader: Reader, endpoint: Endpoint, port: number): ProxyVerdict {
  if (endpoint.policy?.ingress === undefined) return 'allowed'
  const needed = entryForProxy(port)
  const entries = entriesOf(policyInForce(reader, endpoint), 'ingress')
  if (entries.some((entry) => matchesEntry(entry, needed))) return 'allowed'
  return endpoint.policy.observes === true ? 'observed' : 'unlisted'
}

/** Returns whether the path from the host has a chain that does not belong to the endpoint's lists. */
function hasOtherChain(reader: Reader, { id, network, policy }: Endpoint): boolean {
  const { bridge, router, provider, routerPort } = reader.get('network', network) ?? {}
  const gateway = reader.get('port', routerPort)
  const { inboundChain, outboundChain } = reader.get('port', id) ?? {}
  const isOther = (chain?: string) =>
    chain !== undefined && !(hasLists(policy) && isOfPolicy(chain))
  if (isOther(inboundChain) || isOther(outboundChain)) return true
  return [
    reader.get('bridge', bridge),
    reader.get('port', gateway?.peer),
    gateway,
    reader.get('router', router),
    reader.get('router', provider),
  ].some((device) => (device?.inboundChain ?? device?.outboundChain) !== undefined)
}
