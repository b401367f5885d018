/** Two in-memory hosts that forward through translated Neutron objects, and the frames that tests send. */
import type { NeutronChange } from '../../../api/neutron-objects/resource.ts'
import { formatIp } from '../../../packet/address.ts'
import { readField } from '../../../packet/flow-key.ts'
import { kinds } from '../../../topology/model.ts'
import { Cluster } from '../../forwarder/cluster.ts'
import { keyOf, put } from '../../forwarder/world.ts'
import { frame } from '../../packet/frame.ts'
import { given, mac, network, openGroup, openSync, port } from './world.ts'

const all = 'ff:ff:ff:ff:ff:ff'
export const eth = (from: number, to: number, vlan?: number) => (rest: string) => {
  const inner = vlan === undefined ? rest : `vlan(vid=${vlan},pcp=0),${rest}`
  return frame(`eth(src=${mac(from)},dst=${to === 0 ? all : mac(to)}),${inner}`)
}
export const ipv4 = (src: string, dst: string, proto: number) =>
  `eth_type(0x0800),ipv4(src=${src},dst=${dst},proto=${proto},tos=0,ttl=64,frag=no)`
export const udp = (src: string, dst: string, to = 7, from = 7) =>
  `${ipv4(src, dst, 17)},udp(src=${from},dst=${to})`
export const icmp6 = (src: string, type: number) =>
  `eth_type(0x86dd),ipv6(src=${src},dst=fd00::2,proto=58,tclass=0,hlimit=255,frag=no),icmpv6(type=${type},code=0)`

/** Creates network red with p1 (10.1.0.11) on the first host and p2 (10.1.0.12) on the second, and applies `more`. */
export async function open(...more: readonly NeutronChange[]) {
  const { store, sync, health, apply } = await openSync()
  await apply(
    openGroup,
    ...network('red', '10.1.0'),
    port(1, 'red', '10.1.0.11'),
    port(2, 'red', '10.1.0.12'),
    ...more,
  )
  const cluster = new Cluster(['h1', 'h2'])
  cluster.put(...kinds.flatMap((kind) => store.list(kind).map((value) => put(kind, value))))
  for (const { id, peer } of store.list('port'))
    if (peer === undefined) cluster.bind(id, id === 'p1' ? 'h1' : 'h2')
  cluster.run(5_000, 250)
  /** Sends a frame and returns the resulting frames as `PORT[.VLAN] SOURCE>DESTINATION`. */
  const send = (from: string, bytes: Uint8Array) =>
    cluster.exchange(from, bytes, 200).map((delivery) => {
      const key = keyOf(delivery.frame)
      const vlan = readField(key, 'vlan') & 0xfff
      const ends = [readField(key, 'ipSrc'), readField(key, 'ipDst')].map(formatIp)
      return `${delivery.interface}${vlan === 0 ? '' : `.${vlan}`} ${ends.join('>')}`
    })
  /** Applies later changes, and lets the hosts send their announcements. */
  const change = async (...changes: readonly NeutronChange[]) => {
    const stop = store.watch(({ changes: all }) => {
      cluster.put(
        ...all.flatMap(({ kind, value }) => (value === undefined ? [] : put(kind, value))),
      )
      for (const { kind, id, value } of all) if (value === undefined) cluster.remove(kind, id)
    })
    await apply(...changes).finally(stop)
    cluster.run(5_000, 250)
  }
  return { cluster, send, sync, health, change }
}

export const edge = [
  ...network('public', '203.0.113'),
  given('routers', 'edge', { gw_port_id: 'p6' }),
  port(5, 'red', '10.1.0.1', { device_owner: 'network:router_interface', device_id: 'edge' }),
  port(6, 'public', '203.0.113.2', { device_owner: 'network:router_gateway', device_id: 'edge' }),
]
export const floating = {
  floating_network_id: 'public',
  floating_ip_address: '203.0.113.11',
  router_id: 'edge',
}
