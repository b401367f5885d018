/**
 * Tests of two virtual routers that peer over a virtual bridge. Each router runs BGP on the host that its
 * port is bound to, and the workloads behind them are on two hosts:
 *
 *   a (host 1) ─ red ─ east (AS 100) ── transit ── west (AS 200) ─ blue ─ b (host 2)
 */
import test, { type ExecutionContext } from 'ava'
import { learnedBy, sessionsOf, statusOf } from '../../lab/gateway/bgp-world.ts'
import { Hosts } from '../../lab/hosts.ts'
import { eventually, waitFor } from '../../wait.ts'

let hosts: Hosts

test.before(async () => {
  hosts = await Hosts.open({ count: 2 })
  // FRR's user must be able to traverse the directory.
  for (const stage of hosts.stages) await stage.sh(`chmod 711 ${stage.dir}`)
  hosts.addStation('a', 0, ['addr add 10.1.0.2/24 dev eth0', 'route add default via 10.1.0.1'])
  hosts.addStation('b', 1, ['addr add 10.2.0.2/24 dev eth0', 'route add default via 10.2.0.1'])
  const transit = ['bridge', { id: 'transit', adminUp: true }] as const
  await hosts.put(transit, ...tenant('east', 1, 100), ...tenant('west', 2, 200))
  await hosts.bind('a', 0)
  await hosts.bind('b', 1)
})

test.after.always(async (t) => {
  if (hosts === undefined) return
  for (const stage of hosts.stages) {
    await stage.stopAgent('TERM')
    t.is(await stage.clean(), '')
  }
  await hosts.close()
})

/** Returns a tenant: a bridge, a router with an AS number, and the router's port on the transit bridge. */
function tenant(name: string, n: number, asn: number) {
  const inside = `${name}-inside`
  const across = `${name}-up`
  const router = { kind: 'router', router: name, adminUp: true } as const
  const bridge = { kind: 'bridge', adminUp: true } as const
  const mac = (last: number) => `02:00:00:00:e${n}:0${last}`
  const peer = { asn: 300 - asn, address: `192.0.2.${3 - n}`, connectRetry: 1, bfd: true }
  return [
    ['bridge', { id: inside, adminUp: true }],
    ['router', { id: name, name, adminUp: true, asn }],
    ['port', { ...bridge, id: `${inside}-r`, bridge: inside, peer: `${name}-r` }],
    [
      'port',
      {
        ...router,
        id: `${name}-r`,
        mac: mac(1),
        addresses: [`10.${n}.0.1/24`],
        peer: `${inside}-r`,
      },
    ],
    ['port', { ...bridge, id: n === 1 ? 'a' : 'b', bridge: inside }],
    ['port', { ...bridge, id: `t-${name}`, bridge: 'transit', peer: across }],
    [
      'port',
      {
        ...router,
        id: across,
        mac: mac(2),
        addresses: [`192.0.2.${n}/30`],
        peer: `t-${name}`,
      },
    ],
    ['bgpPeer', { id: `${name}-peer`, router: name, ...peer }],
    ['bgpNetwork', { id: `${name}-net`, router: name, prefix: `10.${n}.0.0/24` }],
  ] as const
}

const ping = (seconds = 30) => hosts.in('a', `busybox ping -c 1 -W ${seconds} 10.2.0.2`)
const learned = () => Promise.all(hosts.stages.map(learnedBy))
const both = '10.1.0.0/24 via 192.0.2.1, 10.2.0.0/24 via 192.0.2.2'
const sessions = () => Promise.all(hosts.stages.map(sessionsOf))
const moveWest = () => hosts.stage(0).ask('PATCH', '/v1/binding/west-up', { host: hosts.ids[1] })

/** Runs BGP for both routers on the first host until the test ends. */
async function runBgp(t: ExecutionContext): Promise<void> {
  const ports = ['east-up', 'west-up']
  t.teardown(async () => {
    for (const port of ports) await hosts.stage(0).ask('DELETE', `/v1/binding/${port}`)
    await waitFor('the sessions to end', sessions, ['', ''])
  })
  const commands = ports.map((port) => `-e 'host ${hosts.ids[0]} add binding port ${port}'`)
  t.notRegex(await hosts.stage(0).cli('cli', ...commands), /rror|status/)
  await eventually(t, learned, [both, both], 60_000)
}

test.serial('status names a port for which no host runs BGP', async (t) => {
  const problem = /BGP peer 192\.0\.2\.2 of router east: port east-up is linked, but no host runs/
  await eventually(t, () => statusOf(hosts.stage(0)), problem)
  t.regex(await ping(2), / 0 packets received/)
})

test.serial(
  'two virtual routers exchange their networks, from one host and from two',
  async (t) => {
    await runBgp(t)
    await eventually(t, sessions, ['192.0.2.1 Established up, 192.0.2.2 Established up', ''])
    // The agent reads the counters of a session less often than its routes.
    const status = await eventually(
      t,
      () => hosts.stage(0).cli('status'),
      /east +100 +192\.0\.2\.2 +200 +Established +\d+ s +1 +1 +up$/m,
    )
    t.notRegex(status, /PROBLEM BGP/)
    t.regex(await ping(), / 1 packets received/)

    await moveWest()
    await eventually(t, sessions, ['192.0.2.2 Established up', '192.0.2.1 Established up'], 90_000)
    await eventually(t, learned, [both, both])
    t.regex(await ping(), / 1 packets received/)
    await hosts.stage(0).ask('DELETE', '/v1/binding/west-up')
    await eventually(t, learned, ['', ''])
  },
)

test.serial('without BFD, the peer of a speaker that moves is notified', async (t) => {
  for (const peer of ['east-peer', 'west-peer']) {
    const patch = (bfd: boolean) => hosts.stage(0).ask('PATCH', `/v1/bgpPeer/${peer}`, { bfd })
    t.teardown(() => patch(true))
    await patch(false)
  }
  await runBgp(t)
  await moveWest()
  // A peer that kept the old session would reject the new one until its hold timer expired.
  await eventually(t, () => statusOf(hosts.stage(0)), /"lastReset":"[^"]*Administrative Shutdown/)
  await eventually(t, sessions, ['192.0.2.2 Established -', '192.0.2.1 Established -'])
  await eventually(t, learned, [both, both])
  t.regex(await ping(), / 1 packets received/)
})
