/**
 * The latency that flow state replication adds to a connection's first packet. Two hosts run real agents and
 * datapaths. New connections go through the router on one host to the gateway port on the other, alternately
 * with SNAT (the state is sent ahead of the packet) and without:
 *
 *   a ── host 1: red, router ═ tunnel ═ host 2: up ── outside: 198.18.0.1 translated, .2 not
 *
 * A rule matches on ports, so that both kinds cause an upcall. The time runs from sending to arrival. The
 * benchmark also waits for the reply, which proves that the state arrived.
 */
import { Hosts, HostsError } from '../lab/hosts.ts'
import type { Row } from './row.ts'

const child = new URL('first-packet.js', import.meta.url).pathname
const shared = '198.18.0.1'
const own = '198.18.0.2'
const publicAddress = '192.0.2.1'
const source = '10.1.0.2'
const rounds = 9
const connections = 300
const firstPort = 10_000

export async function benchStatePush(): Promise<Row[]> {
  const hosts = await Hosts.open({ count: 2 })
  try {
    await furnish(hosts)
    await hosts.serve('out', process.execPath, child, 'echo', shared, own)
    await round(hosts, firstPort - 1_000, 100)
    const before = await messages(hosts)
    const best = { shared: Number.POSITIVE_INFINITY, own: Number.POSITIVE_INFINITY }
    for (let at = 0; at < rounds; at++) {
      const times = await round(hosts, firstPort + at * connections, connections)
      // Background load only adds latency, so the fastest round counts.
      best.shared = Math.min(best.shared, p99(times.shared))
      best.own = Math.min(best.own, p99(times.own))
    }
    if ((await messages(hosts)) - before < rounds * connections)
      throw new HostsError('not every connection was replicated to the other host')
    const ours = Math.max(0, best.shared - best.own)
    return [
      { name: 'state-push', unit: 'ms added, p99', ours, peer: null, goal: 1, better: 'lower' },
    ]
  } finally {
    await hosts.close()
  }
}

interface Times {
  readonly shared: readonly number[]
  readonly own: readonly number[]
}

/** Measures the first packets of `count` connections of each kind, in milliseconds. @throws HostsError */
async function round(hosts: Hosts, first: number, count: number): Promise<Times> {
  const words = `send ${first} ${count} ${shared} ${own}`
  const text = await hosts.in('a', `${process.execPath} ${child} ${words}`)
  const seen = text
    .trim()
    .split('\n')
    .map((line) => line.split(' '))
  const of = (address: string, from: string): readonly number[] => {
    const times = seen.filter(([to, by]) => to === address && by === from)
    if (times.length === count) return times.map(([, , ns]) => Number(ns) / 1e6)
    throw new HostsError(
      `${times.length} of ${count} packets came from ${from}: ${text.slice(0, 500)}`,
    )
  }
  return { shared: of(shared, publicAddress), own: of(own, source) }
}

async function furnish(hosts: Hosts): Promise<void> {
  hosts.addStation('a', 0, [
    'link set eth0 address 02:00:00:00:e1:0a',
    `addr add ${source}/24 dev eth0`,
    'route add default via 10.1.0.1',
  ])
  hosts.addStation('out', 1, [
    'link set eth0 address 02:00:00:00:e2:02',
    'addr add 203.0.113.2/24 dev eth0',
    ...[shared, own].map((address) => `addr add ${address}/32 dev lo`),
    'route add default via 203.0.113.1',
    // The router ignores ARP requests from addresses outside the link's subnet.
    'neigh add 203.0.113.1 lladdr 02:00:00:00:e1:02 dev eth0 nud permanent',
  ])
  await hosts.put(...topology())
  await hosts.bind('a', 0)
  await hosts.bind('out', 1)
}

function topology() {
  const nat = { first: publicAddress, last: publicAddress, ports: { first: 1024, last: 65_535 } }
  const router = { kind: 'router', router: 'r', adminUp: true } as const
  const route = { router: 'r', src: '0.0.0.0/0', weight: 1 } as const
  return [
    ['chain', { id: 'out' }],
    ['chain', { id: 'in' }],
    [
      'rule',
      {
        ...{ id: 'ports', chain: 'out', position: 1 },
        condition: { protocol: { is: 17 }, srcPorts: { is: { first: 1, last: 1 } } },
        action: { kind: 'drop' },
      },
    ],
    [
      'rule',
      {
        ...{ id: 'snat', chain: 'out', position: 2, condition: { dst: { is: `${shared}/32` } } },
        action: { kind: 'snat', targets: [nat], verdict: 'accept' },
      },
    ],
    [
      'rule',
      {
        ...{ id: 'back', chain: 'in', position: 1 },
        condition: { dst: { is: `${publicAddress}/32` } },
        action: { kind: 'reverseSnat', verdict: 'accept' },
      },
    ],
    ['router', { id: 'r', adminUp: true, inboundChain: 'in', outboundChain: 'out' }],
    ['bridge', { id: 'red', adminUp: true, mtu: 1450 }],
    ['port', { id: 'red-r', kind: 'bridge', bridge: 'red', adminUp: true, peer: 'r-red' }],
    [
      'port',
      {
        ...{ ...router, id: 'r-red', peer: 'red-r', mac: '02:00:00:00:e1:01' },
        addresses: ['10.1.0.1/24'],
      },
    ],
    [
      'port',
      {
        ...{ id: 'a', kind: 'bridge', bridge: 'red', adminUp: true },
        stations: [{ mac: '02:00:00:00:e1:0a', addresses: [source] }],
      },
    ],
    [
      'port',
      {
        ...{ ...router, id: 'out', mac: '02:00:00:00:e1:02', addresses: ['203.0.113.1/24'] },
        neighbors: [{ address: '203.0.113.2', mac: '02:00:00:00:e2:02' }],
      },
    ],
    [
      'route',
      {
        ...route,
        id: 'all',
        dst: '0.0.0.0/0',
        action: 'port',
        port: 'out',
        gateway: '203.0.113.2',
      },
    ],
  ] as const
}

/** Returns the number of flow state messages that the first host has sent. */
async function messages(hosts: Hosts): Promise<number> {
  const status = Object(await hosts.stage(0).ask('GET', '/status'))
  return Number(Object(status.forwarding?.forwarder?.stateMessages).sent)
}

function p99(times: readonly number[]): number {
  return times.toSorted((a, b) => a - b)[Math.floor(times.length * 0.99)] ?? Number.NaN
}
