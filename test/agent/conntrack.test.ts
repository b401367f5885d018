/** Tests of `midonet dpctl dump-conntrack`. */
import test from 'ava'
import { listConnections } from '../../core/worker/conntrack.ts'
import { put, World } from '../forwarder/world.ts'
import { frame } from '../packet/frame.ts'

const macs = 'eth(src=02:00:00:00:00:0a,dst=02:00:00:00:00:0b)'

function guarded(track: boolean): World {
  const world = new World({ track })
  const station = (mac: string, address: string) => [{ mac, addresses: [address] }]
  world.put(
    put('bridge', { id: 'red', adminUp: true }),
    put('chain', { id: 'guard' }),
    put('rule', {
      id: 'answers',
      chain: 'guard',
      position: 1,
      condition: { flow: { is: 'return' } },
      action: { kind: 'accept' },
    }),
    put('port', {
      kind: 'bridge',
      id: 'web',
      bridge: 'red',
      adminUp: true,
      stations: station('02:00:00:00:00:0a', '10.1.0.2'),
      inboundChain: 'guard',
    }),
    put('port', {
      kind: 'bridge',
      id: 'db',
      bridge: 'red',
      adminUp: true,
      stations: station('02:00:00:00:00:0b', '10.1.0.3'),
    }),
    put('binding', { id: 'web', host: 'host-1', interface: 'eth-web' }),
    put('binding', { id: 'db', host: 'host-1', interface: 'eth-db' }),
  )
  return world
}

for (const track of [true, false])
  test(`connections are listed by port, ${track ? 'of the datapath' : 'of flow state'}`, (t) => {
    const world = guarded(track)
    const ip = 'eth_type(0x0800),ipv4(src=10.1.0.2,dst=10.1.0.3,proto=6,tos=0,ttl=64,frag=no)'
    world.send('eth-web', frame(`${macs},${ip},tcp(src=40000,dst=5432),tcp_flags(0x2)`))
    const { datapath, forwarder, nowMs } = world
    t.is(
      listConnections(datapath, forwarder.topology, nowMs),
      'tcp,orig=(src=10.1.0.2,dst=10.1.0.3,sport=40000,dport=5432),' +
        `reply=(src=10.1.0.3,dst=10.1.0.2,sport=5432,dport=40000),state=new,timeout=120,kept=${track ? 'datapath' : 'agent'},port=web`,
    )
  })
