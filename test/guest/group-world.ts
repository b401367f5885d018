/**
 * The configuration that all sides use in group-load.ts. Endpoint b is behind a group of 100 rules, of which
 * the last two admit the loads. Replies pass, b may connect anywhere, and all other traffic to it is dropped.
 */
import { type Item, put } from '../forwarder/world.ts'
import { stationMac } from './flow-world.ts'

/** The first of those that the load goes to; they are one block. */
export const firstPort = 7008
const lastPort = firstPort + 15

/** The client and the server. */
export const groupStations = [
  { name: 'a', port: 'pa', link: 'mda', mac: stationMac(0x0a, 0), address: '10.1.0.1' },
  { name: 'b', port: 'pb', link: 'mdb', mac: stationMac(0x0b, 0), address: '10.1.0.2' },
] as const

const allowed = [
  ...Array.from({ length: 98 }, (_, at) => ({
    protocol: 'tcp',
    src: `10.9.${at}.0/24`,
    first: at + 1,
    last: at + 1,
  })),
  ...['udp', 'tcp'].map((protocol) => ({
    protocol,
    src: '10.1.0.0/24',
    first: firstPort,
    last: lastPort,
  })),
]

/** Those of b's port. */
export const groupChains = { inboundChain: 'from-b', outboundChain: 'to-b' } as const

/** The group as chains. */
export function groupItems(): Item[] {
  const accept = { action: { kind: 'accept' } } as const
  const to = (position: number) => ({ id: `to-${position}`, chain: 'to-b', position })
  const from = { id: 'from', chain: 'from-b', position: 1 }
  return [
    ...Object.values(groupChains).map((id) => put('chain', { id })),
    put('rule', { ...from, condition: { flow: { is: 'forward' } }, ...accept }),
    put('rule', { ...to(1), condition: { flow: { is: 'return' } }, ...accept }),
    ...allowed.map(({ protocol, src, first, last }, at) => {
      const condition = {
        src: { is: src },
        protocol: { is: protocol === 'tcp' ? 6 : 17 },
        dstPorts: { is: { first, last } },
      }
      return put('rule', { ...to(2 + at), condition, ...accept })
    }),
    put('rule', { ...to(200), condition: { ethType: { is: 0x0800 } }, action: { kind: 'drop' } }),
  ]
}

/** The same as OpenFlow rules. */
export function groupFlows(): string {
  const opens = 'ct_state=+trk+new,actions=ct(commit,zone=1),NORMAL'
  return [
    'table=0,priority=10,ip,actions=ct(table=1,zone=1)',
    'table=0,priority=1,actions=NORMAL',
    ...['est', 'rel'].map((state) => `table=1,priority=200,ct_state=+trk+${state},actions=NORMAL`),
    `table=1,priority=150,ip,in_port=mdb,${opens}`,
    ...allowed.map(({ protocol, src, first, last }) => {
      const ports = `${first}/${0xffff - (last - first)}`
      return `table=1,priority=100,${protocol},nw_src=${src},tp_dst=${ports},${opens}`
    }),
    'table=1,priority=1,actions=drop',
  ].join('\n')
}

/** The same rules as arguments of OVN's `acl-add`. Unmatched traffic and its replies pass. */
export function groupAcls(): readonly (readonly string[])[] {
  const to = 'outport == "pb"'
  return [
    ...allowed.map(({ protocol, src, first, last }) => {
      const dst = `${protocol}.dst`
      const ports = first === last ? `${dst} == ${first}` : `${first} <= ${dst} <= ${last}`
      return ['to-lport', '1002', `${to} && ip4.src == ${src} && ${ports}`, 'allow-related']
    }),
    ['to-lport', '1001', `${to} && ip4`, 'drop'],
  ]
}
