/**
 * Two of a hundred hosts translate to one address, and take its ports in blocks from a real etcd:
 *
 *   a (host 1), b (host 3) ─ red ─ router ─ up (host 2) ─ outside
 */
import { setTimeout as delay } from 'node:timers/promises'
import test from 'ava'
import { eventually, Hosts } from '../../lab/hosts.ts'
import { slowness } from '../../lab/slowness.ts'

const crowdChild = new URL('../../lab/crowd-child.js', import.meta.url).pathname
const outside = '203.0.113.2'
const publicAddress = '192.0.2.1'
const stations = [
  { id: 'a', host: 0, mac: '02:00:00:00:e1:0a', address: '10.1.0.2' },
  { id: 'b', host: 2, mac: '02:00:00:00:e1:0b', address: '10.1.0.3' },
] as const
let hosts: Hosts

test.before(async (t) => {
  t.timeout(120_000 * slowness)
  hosts = await Hosts.open()
  for (let at = 0; at < 97; at++) {
    const id = `other-${at}`
    hosts.etcd.ctl('put', `/midonet/v1/host/${id}`, JSON.stringify({ id, name: id }))
  }
  for (const { id, host, mac, address } of stations)
    hosts.addStation(id, host, [
      `link set eth0 address ${mac}`,
      `addr add ${address}/24 dev eth0`,
      'route add default via 10.1.0.1',
    ])
  hosts.addStation('up', 1, [
    `addr add ${outside}/24 dev eth0`,
    'route add default via 203.0.113.1',
  ])
  await hosts.put(...topology())
  for (const { id, host } of [...stations, { id: 'up', host: 1 }]) await hosts.bind(id, host)
  await hosts.serve('up', process.execPath, crowdChild, 'serve', '7000')
  for (const { id } of stations)
    t.true(await eventually(async () => (await open(id, 1)).length === 1, 30_000))
})

test.after.always(() => hosts?.close())

function topology() {
  const targets = [
    { first: publicAddress, last: publicAddress, ports: { first: 1024, last: 65_535 } },
  ]
  const router = { kind: 'router', router: 'r', adminUp: true } as const
  const bridge = { kind: 'bridge', bridge: 'red', adminUp: true } as const
  const snat = { kind: 'snat', targets, verdict: 'accept' } as const
  const back = { kind: 'reverseSnat', verdict: 'accept' } as const
  const [leaving, coming] = [{ outPorts: { is: ['up'] } }, { inPorts: { is: ['up'] } }]
  const inner = { id: 'r-red', peer: 'red-r', mac: '02:00:00:00:e1:01', addresses: ['10.1.0.1/24'] }
  return [
    ['chain', { id: 'out' }],
    ['chain', { id: 'in' }],
    ['rule', { id: 'snat', chain: 'out', position: 1, condition: leaving, action: snat }],
    ['rule', { id: 'back', chain: 'in', position: 1, condition: coming, action: back }],
    ['router', { id: 'r', adminUp: true, inboundChain: 'in', outboundChain: 'out' }],
    ['bridge', { id: 'red', adminUp: true, mtu: 1450 }],
    ['port', { ...bridge, id: 'red-r', peer: 'r-red' }],
    ['port', { ...router, ...inner }],
    ['port', { ...router, id: 'up', mac: '02:00:00:00:e1:02', addresses: ['203.0.113.1/24'] }],
    ...stations.map(
      ({ id, mac, address }) =>
        ['port', { ...bridge, id, stations: [{ mac, addresses: [address] }] }] as const,
    ),
  ] as const
}

/** Has that many connections open at once; returns the ports that the server saw. */
async function open(station: string, count: number): Promise<readonly string[]> {
  const command = `${process.execPath} ${crowdChild} open ${outside} 7000 ${count}`
  return (await hosts.in(station, command)).split(' ').filter((word) => /^\d+$/.test(word))
}

/** Whether all resets have come through; a connection whose end no agent saw lives for hours. */
function isOver(): Promise<boolean> {
  return eventually(async () => (await hosts.in('up', 'ss -Htn state established')) === '', 30_000)
}

/** What etcd says of blocks, reserves left out. */
function shares(): readonly string[] {
  const all = [...hosts.etcd.objects()].filter(([name]) => name.startsWith('natShare/'))
  return all.map(([, text]) => text).filter((text) => text.includes('"zone"'))
}

test.serial(
  'two hosts open thousands of connections to one place, none with one port',
  async (t) => {
    t.timeout(120_000 * slowness)
    const [one, other] = await Promise.all([open('a', 3_000), open('b', 3_000)])
    t.deepEqual([one.length, other.length], [3_000, 3_000])
    t.is(new Set([...one, ...other]).size, 6_000)
    t.is(shares().length, 2)
    t.true(await isOver())
  },
)

test.serial('new connections go on without etcd, also under a new agent', async (t) => {
  t.timeout(120_000 * slowness)
  const members = Array.from({ length: hosts.etcd.size }, (_, at) => at)
  for (const at of members) hosts.etcd.signal(at, 'SIGSTOP')
  try {
    await hosts.stage(0).stopAgent('TERM')
    await hosts.stage(0).startAgent()
    t.is((await open('a', 1_000)).length, 1_000)
    t.true(await isOver())
  } finally {
    for (const at of members) hosts.etcd.signal(at, 'SIGCONT')
  }
  await hosts.etcd.healthy()
})

test.serial('blocks come back when their connections are over', async (t) => {
  t.timeout(240_000 * slowness)
  const isEmpty = async () => {
    await delay(2_000)
    return shares().length === 0
  }
  t.true(await eventually(isEmpty, 200_000), shares().join('\n'))
})
