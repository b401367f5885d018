/** Trace requests on several hosts: each host records its part of a packet's path. */
import test from 'ava'
import { gateway, mac, plug, vmWorld } from './vm-world.ts'
import { put } from './world.ts'

for (const device of [
  { kind: 'router', id: 'r' },
  { kind: 'bridge', id: 'red' },
  { kind: 'port', id: 'm' },
] as const)
  test(`a request on ${device.kind} ${device.id} is recorded by both hosts`, (t) => {
    const { cluster, vms, client } = vmWorld()
    plug(cluster, 'm', 'red', 'h1')
    vms.add({ port: 'm', mac: mac(1), addresses: ['10.1.0.5'], gateway })
    // Existing flows must not prevent packets from being traced.
    t.deepEqual(vms.send(client, '10.1.0.5'), ['m'])
    const condition = { protocol: { is: 17 } }
    cluster.put(put('traceRequest', { id: 'one', device, condition, limit: 9, enabled: true }))
    t.deepEqual(vms.send(client, '10.1.0.5'), ['m'])
    const traceCount = (host: string) =>
      cluster.host(host).forwarder.topology.traces.recorded.of('one').length
    const isPassed = device.id !== 'm'
    t.deepEqual([traceCount('h3'), traceCount('h1')], [isPassed ? 1 : 0, 1])
  })
