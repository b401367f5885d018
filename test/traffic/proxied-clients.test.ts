import test from 'ava'
import type { ProxiedClient } from '../../driver/port-proxy/proxy.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { Connection } from '../../traffic/connection.ts'
import { followProxiedClients } from '../../traffic/proxied-clients.ts'
import { openTopology, putEndpoint, putNetwork } from '../gateway/topology.ts'
import { scopeOf } from '../runtime/scope.ts'
import { eventually } from '../wait.ts'

test('many denied clients of the port proxy share a line, and displace no other container', async (t) => {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putEndpoint(draft, 'busy', 'red', '10.1.0.5/24', [])
    putEndpoint(draft, 'quiet', 'red', '10.1.0.6/24', [])
  })
  const clients = new Emitter<ProxiedClient>()
  const reported: Connection[] = []
  followProxiedClients(scopeOf(t), clients, store, (connections) => reported.push(...connections))
  for (let n = 1; n <= 1_000; n++)
    clients.emit({ address: `2001:db8::${n}`, endpoint: 'busy', port: 80, verdict: 'unlisted' })
  for (const verdict of ['allowed', 'filtered', 'filtered'] as const)
    clients.emit({ address: '2001:db8::999', endpoint: 'quiet', port: 80, verdict })
  await eventually(t, () => reported.length, 34)
  t.like(reported.slice(32), [
    { client: { address: '' }, server: { port: 'busy' }, connections: 968 },
    { client: { address: '2001:db8::999' }, verdict: 'denied', connections: 2 },
  ])
})
