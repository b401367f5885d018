/**
 * Runs in a guest under flow-load.ts: an agent's forwarder on the Open vSwitch module, with two interfaces on
 * a bridge. With `acl`, all input passes 100 stateful rules. With `group`, the second interface is behind the
 * security group of group-world.ts. Prints READY and the adoption time in milliseconds once it forwards.
 */
import { performance } from 'node:perf_hooks'
import { openOvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import { host, put, Topology } from '../forwarder/world.ts'
import { aclItems, stationMac, stations } from './flow-world.ts'
import { groupChains, groupItems } from './group-world.ts'

const acl = process.argv[2] === 'acl'
const group = process.argv[2] === 'group'
const startMs = performance.now()
const datapath = openOvsDatapath()
const forwarder = new Forwarder({ datapath, host, now: () => performance.now(), epoch: 1 })
const onBridge = { kind: 'bridge', bridge: 'br', adminUp: true } as const
const there = Array.from({ length: stations }, (_, index) => ({
  mac: stationMac(0x0b, index),
  addresses: [],
}))
forwarder.apply(
  new Topology().put(
    // A bridge's chains keep their connections in flow state: each has a flow.
    put('bridge', { id: 'br', adminUp: true, ...(acl ? { inboundChain: 'c' } : {}) }),
    ...(acl ? aclItems() : []),
    ...(group ? groupItems() : []),
    // Source addresses are learned, as in ovs-vswitchd.
    put('port', { ...onBridge, id: 'pa' }),
    put('port', { ...onBridge, id: 'pb', stations: there, ...(group ? groupChains : {}) }),
    put('binding', { id: 'pa', host, interface: 'mda' }),
    put('binding', { id: 'pb', host, interface: 'mdb' }),
  ),
)
forwarder.adopt()
const { flows } = forwarder.status()
console.log(`READY ${JSON.stringify({ flows, adoptMs: performance.now() - startMs })}`)
for (;;) {
  const handled = forwarder.round(256)
  forwarder.tick()
  if (handled < 256) datapath.wait(Math.max(1, Math.min(500, forwarder.nextTimeoutMs())))
}
