/**
 * The clients of the port proxy in the stream of traffic. The datapath never sees one that the proxy has denied, and
 * sees the others as the host, which would mislead a suggestion.
 */
import type { ProxiedClient } from '../driver/port-proxy/proxy.ts'
import { limits as denialLimits } from '../forwarder/observe/denials.ts'
import { protoTcp } from '../packet/extract.ts'
import { idle } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onEvent, type Source } from '../runtime/trigger.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import { isServed } from '../topology/port-proxy.ts'
import type { Reader } from '../topology/store/store.ts'
import type { Connection } from './connection.ts'

const limits = {
  reportMs: 100,
  /** The period in which `denialLimits.perPort` clients of a container get their own lines. */
  quotaMs: 10_000,
} as const

/** Reports the clients that are denied, and all clients of a container in observe mode. */
export function followProxiedClients(
  scope: Scope,
  clients: Source<ProxiedClient>,
  reader: Reader,
  report: (connections: readonly Connection[]) => void,
): void {
  const pending = new Map<string, Connection>()
  const named = new Map<string, Set<string>>()
  let quotaEndMs = 0
  const withinQuota = ({ endpoint, address }: ProxiedClient) => {
    if (scope.clock.now() >= quotaEndMs) {
      named.clear()
      quotaEndMs = scope.clock.now() + limits.quotaMs
    }
    const known = named.get(endpoint) ?? new Set<string>()
    if (known.size < denialLimits.perPort) named.set(endpoint, known.add(address))
    return known.has(address) ? address : ''
  }
  const add = (client: ProxiedClient) => {
    const { port, verdict } = client
    const server = reader.get('endpoint', client.endpoint)
    if (server === undefined) return false
    if (verdict === 'allowed' && server.policy?.observes !== true) return false
    const address = withinQuota(client)
    const key = `${server.id} ${port} ${address} ${verdict}`
    const lastMs = Date.now()
    const { connections = 0, firstMs = lastMs } = pending.get(key) ?? {}
    pending.set(key, {
      client: { port: '', address },
      server: { port: server.id, address: addressesOfEndpoint(server)[0] ?? '' },
      protocol: protoTcp,
      port,
      dnsNames: [],
      verdict: isServed(verdict) ? verdict : 'denied',
      proxyVerdict: verdict,
      connections: connections + 1,
      packets: connections + 1,
      firstMs,
      lastMs,
    })
    return true
  }
  scope.loop({
    name: 'traffic-proxied-clients',
    firstMs: idle,
    triggers: [onEvent(clients, add, limits.reportMs)],
    pass() {
      const connections = [...pending.values()]
      pending.clear()
      report(connections)
    },
  })
}
