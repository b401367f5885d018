/** Three hosts that share one etcd, each with an agent, a datapath and endpoints. */

import test from 'ava'
import { events } from '../../api/client.ts'
import {
  answered,
  PingStream,
  ping,
  StationProcess,
  sendTcp,
  serveTcp,
} from '../../lab/hosts/hosts-traffic.ts'
import {
  address6Of,
  addressOf,
  furnishHosts,
  stationOf,
  stations,
} from '../../lab/hosts/hosts-world.ts'
import { Hosts, hostName, namespace, sh, underlayOf } from '../../lab/hosts.ts'
import { stationChild } from '../../lab/stage/station.ts'
import { timers } from '../../lab/timers.ts'
import { eventually, waitFor } from '../../wait.ts'

const mtu = 1450
const forgeChild = new URL('../../lab/programs/forge-child.js', import.meta.url).pathname
const group = '239.7.7.7'
let hosts: Hosts

test.before(async () => {
  // On a slow machine the restart of an agent could outlast its lease, and so its learned addresses.
  hosts = await Hosts.open({ settings: timers({ lease: 300_000 }) })
  await furnishHosts(hosts, mtu)
})

test.after.always(async () => {
  await hosts?.close()
})

async function macOf(station: string): Promise<string> {
  return (await hosts.in(station, 'cat /sys/class/net/eth0/address')).trim()
}

/** Waits until the hosts of a and b know both MAC addresses, so that neither floods their packets. */
async function learnAddresses(): Promise<void> {
  for (const [host, port] of [
    [0, 'b'],
    [1, 'a'],
  ] as const) {
    const learned = async () => {
      await ping(hosts, 'a', '10.1.0.3')
      return JSON.stringify(await hosts.stage(host).ask('GET', '/v1/learnedMac'))
    }
    await waitFor(`the MAC address of ${port}`, learned, new RegExp(`"port":"${port}"`))
  }
}

test.serial('all endpoints reach each other, both bridged and routed', async (t) => {
  const addresses = stations.flatMap((to) => [addressOf(to), address6Of(to)])
  for (const { name } of stations)
    await Promise.all(
      addresses.map(async (address) =>
        t.regex(await ping(hosts, name, address), answered, `${name} to ${address}`),
      ),
    )
})

test.serial('full-size packets are not fragmented', async (t) => {
  for (const [from, to] of [
    ['a', 'b'],
    ['c', 'd'],
    ['f', 'e'],
  ] as const) {
    t.regex(await ping(hosts, from, addressOf(stationOf(to)), { size: mtu - 28 }), answered)
    t.regex(await ping(hosts, from, address6Of(stationOf(to)), { size: mtu - 48 }), answered)
  }
})

test.serial('TCP works in both directions', async (t) => {
  for (const { name } of stations) await serveTcp(hosts, name)
  for (const [from, to] of [
    ['a', 'b'],
    ['b', 'a'],
    ['c', 'd'],
    ['d', 'c'],
    ['e', 'f'],
  ] as const) {
    const [source, target] = [stationOf(from), stationOf(to)]
    for (const [address, own] of [
      [addressOf(target), addressOf(source)],
      [address6Of(target), address6Of(source)],
    ] as const) {
      t.is(
        await sendTcp(hosts, from, address, 3_000_000),
        `from ${own} got 3000000\n`,
        `${from} to ${to}`,
      )
    }
  }
})

test.serial('broadcast and multicast reach exactly the endpoints of the bridge', async (t) => {
  for (const { name } of stations)
    await hosts.serve(
      name,
      process.execPath,
      stationChild,
      'serve',
      '7777',
      '--reply',
      'echo',
      '--group',
      group,
    )
  // Linux receives its own broadcasts and multicasts.
  const others = ['a', 'b', 'c'].map((name) => addressOf(stationOf(name))).join(' ')
  const witnesses = ['d', 'e', 'f'].map((name) => addressOf(stationOf(name))).join(' ')
  const call = (address: string) =>
    hosts.in('a', `${process.execPath} ${stationChild} call ${address} 7777 3 ${witnesses}`)
  t.is(await call('10.1.0.255'), `${others}\n`)
  t.is(await call(group), `${others}\n`)
})

test.serial('a trace shows the destination host and the tunnel key', async (t) => {
  await learnAddresses()
  const eth = `eth(src=${await macOf('a')},dst=${await macOf('b')})`
  const words = `trace --in a --packet '${eth},eth_type(0x0800),ipv4(src=10.1.0.2,dst=10.1.0.3)'`
  const said = await hosts.stage(0).cli(words)
  t.regex(said, new RegExp(`tunneled to host ${hosts.ids[1]?.slice(0, 12)} with key \\d+`))
})

test.serial("a trace request records each host's part of the path", async (t) => {
  const condition = { protocol: { is: 1 } }
  const device = { kind: 'bridge', id: 'red' }
  await learnAddresses()
  await hosts.put(['traceRequest', { id: 'live', device, limit: 9, enabled: true, condition }])
  t.teardown(() => hosts.transact([{ op: 'delete', kind: 'traceRequest', id: 'live' }]))
  await hosts.synchronize()
  t.regex(await ping(hosts, 'a', '10.1.0.3'), answered)
  const shown = async (index: number): Promise<string> =>
    Object(await hosts.stage(index).ask('GET', '/traces/live')).text
  const traces = [
    { index: 0, what: `tunneled to host ${hosts.ids[1]?.slice(0, 12)}\\S* with key \\d+` },
    {
      index: 1,
      what: `from host ${hosts.ids[0]?.slice(0, 12)}\\S* with tunnel key \\d+ for port b`,
    },
  ]
  for (const { index, what } of traces) await eventually(t, () => shown(index), new RegExp(what))
  t.regex(await hosts.stage(1).cli('trace', '--show', 'live'), /key \d+ for port b/)
  // A flood reaches all hosts: the address may have been forgotten on a slow machine.
  t.notRegex(await shown(2), /key \d+ for port /)
})

test.serial("changes through one agent's API are streamed in order by another agent", async (t) => {
  const socket = `${hosts.stage(1).dir}/run/agent.sock`
  const isLast = (text: string) => text.includes('"id":"last"')
  const stream = events(socket, '/v1/watch?kind=chain&list=true', isLast)
  await stream.opened
  const ask = (method: string, path: string, body?: object) =>
    hosts.stage(0).ask(method, `/v1/chain${path}`, body)
  const wanted: object[] = []
  for (const id of ['c1', 'c2', 'c3']) {
    await ask('POST', '', { id })
    await ask('PATCH', `/${id}`, { name: `name-${id}` })
    // The second agent may lag briefly, but must never return another value.
    const url = `/v1/chain/${id}`
    await eventually(t, () => named(url), `name-${id}`)
    await ask('DELETE', `/${id}`)
    const value = { id, name: `name-${id}` }
    wanted.push({ kind: 'chain', id, value: { id } }, { kind: 'chain', id, value })
    wanted.push({ kind: 'chain', id })
  }
  await ask('POST', '', { id: 'last' })
  const text = await stream.text
  const changes = [...text.matchAll(/^data: (.*)$/gm)].map(([, data]) => JSON.parse(data ?? ''))
  t.deepEqual(changes.slice(-10, -1), wanted)
  await ask('DELETE', '/last')
})

async function named(path: string): Promise<unknown> {
  return Object(await hosts.stage(1).ask('GET', path)).name
}

test.serial('tunnel packets from a non-member or for an unknown port are dropped', async (t) => {
  const key = Number(Object(await hosts.stage(0).ask('GET', '/v1/binding/b')).tunnelKey)
  t.true(key > 0)
  sh('ip -n hs-net addr add 192.168.77.200/24 dev br0')
  t.teardown(() => sh('ip -n hs-net addr del 192.168.77.200/24 dev br0'))
  const dump = new StationProcess('b', 'tcpdump', '-lnqei', 'eth0', 'ether', 'proto', '0x88b5')
  t.teardown(() => dump.close())
  await waitFor('tcpdump', () => dump.output, /listening on/)
  // The second frame takes the flow that the first one installed.
  const forge = async (from: string, tunnelKey: number, mac: string) => {
    const script = `${process.execPath} ${forgeChild} ${underlayOf(1)} ${tunnelKey} ${mac}`
    t.is((await namespace(from).run('sh', '-ec', `${script}; ${script}`)).code, 0)
  }
  const [invalid, valid] = ['02:00:00:00:66:66', '02:00:00:00:77:77']
  for (const [from, tunnelKey, reason] of [
    ['hs-net', key, 'the tunnel comes from no member of the zone'],
    [hostName(0), key ^ 1, 'the tunnel key names no port of this host'],
  ] as const) {
    const before = await drops(reason)
    await forge(from, tunnelKey, invalid)
    await eventually(
      t,
      () => drops(reason),
      (count) => count > before,
    )
  }
  await forge(hostName(0), key, valid)
  await eventually(t, () => dump.output, new RegExp(valid))
  t.notRegex(dump.output, new RegExp(invalid))
})

/** The number of packets that host 2 has dropped for a reason. */
async function drops(reason: string): Promise<number> {
  const { forwarding } = Object(await hosts.stage(1).ask('GET', '/status'))
  return forwarding.forwarder.drops[reason] ?? 0
}

/** Moves station c, and waits until all stations reach it again. */
async function moveTo(host: number): Promise<void> {
  hosts.moveStation('c', host)
  await hosts.bind('c', host)
  for (const { name } of stations)
    await waitFor(`${name} to reach c`, () => ping(hosts, name, '10.1.0.4', { waitS: 1 }), answered)
}

test.serial('a port moves to another host under load, and its traffic follows', async (t) => {
  const load = new PingStream('a', '10.1.0.4')
  t.teardown(() => load.close())
  await load.progress()
  t.teardown(() => moveTo(2))
  await moveTo(1)
  await t.notThrowsAsync(load.progress())
})

test.serial(
  'a host keeps forwarding without its agent, and the next agent adopts the tunnels',
  async (t) => {
    // Resolving a neighbour may need the agent, so the stations must not probe during the outage.
    for (const [station, address, peer] of [
      ['a', '10.1.0.3', 'b'],
      ['b', '10.1.0.2', 'a'],
    ] as const) {
      sh(`ip -n hs-${station} neigh replace ${address} lladdr ${await macOf(peer)} dev eth0`)
      t.teardown(() => sh(`ip -n hs-${station} neigh del ${address} dev eth0`))
    }
    await learnAddresses()
    const load = new PingStream('a', '10.1.0.3')
    t.teardown(() => load.close())
    await load.progress()
    await hosts.stage(1).stopAgent('KILL')
    try {
      await load.progress()
    } finally {
      await hosts.stage(1).startAgent()
    }
    await hosts.synchronize()
    await load.progress()
    await eventually(t, () => load.lost, [])
    t.regex(await ping(hosts, 'd', '10.1.0.3'), answered)
  },
)

test.serial('a host has tunnels only while it is a member of a zone', async (t) => {
  const tunnels = () => hosts.stage(2).sh('ip -o link show type vxlan')
  const probe = () => ping(hosts, 'f', '10.2.0.5', { waitS: 1 })
  t.regex(await tunnels(), /mt-vxlan/)
  t.regex(await ping(hosts, 'f', '10.2.0.5'), answered)
  const id = `default_${hosts.ids[2]}`
  const member = Object(await hosts.stage(0).ask('GET', `/v1/zoneMember/${id}`))
  await hosts.transact([{ op: 'delete', kind: 'zoneMember', id }])
  try {
    await eventually(t, tunnels, '')
    t.regex(await probe(), / 0 packets received/)
  } finally {
    await hosts.put(['zoneMember', member])
  }
  await eventually(t, probe, answered)
})
