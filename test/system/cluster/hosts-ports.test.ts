/**
 * Two of a hundred hosts use SNAT to one address, and allocate its ports in blocks from a real etcd:
 *
 *   a (host 1), b (host 3) ─ red ─ router ─ up (host 2) ─ outside
 */

import test, { type ExecutionContext } from 'ava'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { isLong } from '../../effort.ts'
import { Hosts } from '../../lab/hosts.ts'
import { stationChild } from '../../lab/stage/station.ts'
import { eventually, waitFor } from '../../wait.ts'

const outside = '203.0.113.2'
const publicAddress = '192.0.2.1'
const stations = [
  { id: 'a', host: 0, mac: '02:00:00:00:e1:0a', address: '10.1.0.2' },
  { id: 'b', host: 2, mac: '02:00:00:00:e1:0b', address: '10.1.0.3' },
] as const
/** The number of connections from one host. An equal share of the ports would be 645. */
const crowd = isLong ? 3_000 : 800
let hosts: Hosts

test.before(async () => {
  hosts = await Hosts.open()
  await addOtherHosts(97)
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
  await hosts.serve('up', process.execPath, stationChild, 'serve', '7000', '--reply', 'echo')
  await hosts.synchronize()
  // A host takes blocks only after it has its reserve.
  for (const { id, host } of stations) {
    const reserve = () => hosts.stage(host).ask('GET', `/v1/natShare/${hosts.ids[host]}`)
    await waitFor(`the reserve of ${id}'s host`, reserve, (share) => 'blocks' in Object(share))
  }
})

test.after.always(() => hosts?.close())

/** Hosts without agents. The API does not let anyone else write host objects. */
async function addOtherHosts(count: number): Promise<void> {
  const client = new EtcdClient({ endpoints: hosts.etcd.endpoints.split(',') })
  const puts = Array.from({ length: count }, (_, at) => {
    const id = `other-${at}`
    return { put: `/midonet/v1/host/${id}`, value: JSON.stringify({ id, name: id }) }
  })
  await client.txn([], puts).finally(() => client.close())
}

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

/** Opens `count` concurrent connections and returns the source ports that the server saw. */
async function open(station: string, count: number): Promise<readonly string[]> {
  const command = `${process.execPath} ${stationChild} crowd ${outside} 7000 ${count}`
  const output = await hosts.in(station, command)
  const errors = output.match(/error \S+/g)
  if (errors !== null) throw new Error(`connections of ${station} failed: ${errors.join(', ')}`)
  return output.split(/\s/).filter((word) => /^\d+$/.test(word))
}

/** Waits until all resets have come through; a connection whose end no agent saw lives for hours. */
async function checkReset(t: ExecutionContext): Promise<void> {
  await eventually(t, () => hosts.in('up', 'ss -Htn state established'), '')
}

/** Returns the hosts that hold blocks in addition to their reserve. */
async function holders(): Promise<readonly string[]> {
  const shares: { host: string; zone?: string }[] = Object(
    await hosts.stage(1).ask('GET', '/v1/natShare'),
  )
  return shares.flatMap(({ host, zone }) => (zone === undefined ? [] : [host])).sort()
}

/** Makes the host of station a take blocks. */
async function takeBlocks(t: ExecutionContext): Promise<void> {
  t.is((await open('a', crowd / 2)).length, crowd / 2)
  await eventually(t, holders, (ids) => ids.includes(hosts.ids[0] ?? ''))
  await checkReset(t)
}

test.serial(
  'two hosts open many connections to one destination with distinct source ports',
  async (t) => {
    const [one, other] = await Promise.all([open('a', crowd), open('b', crowd)])
    t.deepEqual([one.length, other.length], [crowd, crowd])
    t.is(new Set([...one, ...other]).size, 2 * crowd)
    await eventually(t, holders, stations.map(({ host }) => hosts.ids[host] ?? '').sort())
    await checkReset(t)
  },
)

test.serial('new connections succeed without etcd, also after an agent restart', async (t) => {
  await takeBlocks(t)
  hosts.etcd.signal(0, 'SIGSTOP')
  t.teardown(async () => {
    hosts.etcd.signal(0, 'SIGCONT')
    await hosts.synchronize()
  })
  await hosts.stage(0).stopAgent('TERM')
  await hosts.stage(0).startAgent()
  t.is((await open('a', crowd / 4)).length, crowd / 4)
  await checkReset(t)
})

// Connections linger after their end, and a block must then be idle for 30 s.
if (isLong)
  test.serial('blocks are released after their connections have ended', async (t) => {
    await takeBlocks(t)
    // The connections explain a failure.
    const remaining = async () => ({
      holders: (await holders()).map((id) => hosts.ids.indexOf(id)),
      connections: await Promise.all(
        [0, 1, 2].map(async (at) =>
          (await hosts.stage(at).cli('dpctl', 'dump-conntrack')).slice(0, 600),
        ),
      ),
    })
    await eventually(t, holders, [], 300_000).catch(async (error) => {
      t.log(await remaining())
      throw error
    })
  })
