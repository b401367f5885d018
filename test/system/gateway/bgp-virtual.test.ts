/**
 * Two virtual routers that speak BGP to each other over a virtual bridge, each from the host that its
 * port is bound to, and machines behind them on two hosts:
 *
 *   a (host 1) ─ red ─ east (AS 100) ── transit ── west (AS 200) ─ blue ─ b (host 2)
 */
import test from 'ava'
import { until } from '../../lab/bgp-world.ts'
import { Hosts } from '../../lab/hosts.ts'

let hosts: Hosts

test.before(async (t) => {
  t.timeout(180_000)
  hosts = await Hosts.open({ count: 2 })
  // FRR's user goes through it.
  for (const stage of hosts.stages) await stage.sh(`chmod 711 ${stage.dir}`)
  hosts.addStation('a', 0, ['addr add 10.1.0.2/24 dev eth0', 'route add default via 10.1.0.1'])
  hosts.addStation('b', 1, ['addr add 10.2.0.2/24 dev eth0', 'route add default via 10.2.0.1'])
})

test.after.always(async (t) => {
  if (hosts === undefined) return
  for (const stage of hosts.stages) {
    await stage.stopAgent('TERM')
    t.is(await stage.clean(), '')
  }
  await hosts.close()
})

/** Two tenants: a bridge, a router with an AS number, and its port to the bridge between them. */
function tenant(name: string, n: number, asn: number) {
  const [inside, across] = [`${name}-inside`, `${name}-up`]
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
        ...{ id: `${name}-r`, mac: mac(1), addresses: [`10.${n}.0.1/24`], peer: `${inside}-r` },
      },
    ],
    ['port', { ...bridge, id: n === 1 ? 'a' : 'b', bridge: inside }],
    ['port', { ...bridge, id: `t-${name}`, bridge: 'transit', peer: across }],
    [
      'port',
      {
        ...router,
        ...{ id: across, mac: mac(2), addresses: [`192.0.2.${n}/30`], peer: `t-${name}` },
      },
    ],
    ['bgpPeer', { id: `${name}-peer`, router: name, ...peer }],
    ['bgpNetwork', { id: `${name}-net`, router: name, prefix: `10.${n}.0.0/24` }],
  ] as const
}

const status = (host: number) => hosts.stage(host).cli('status')
const ping = () => hosts.in('a', 'busybox ping -c 3 -W 2 10.2.0.2')
/** A command of `midonet cli` on the first host. */
const type = (...words: string[]) => hosts.stage(0).cli('cli', '-e', ...words)

async function learned(): Promise<string> {
  const routes = await hosts.stage(1).ask('GET', '/v1/learnedRoute')
  if (!Array.isArray(routes)) return ''
  const words = routes.map(({ dst, gateway }) => `${dst} via ${gateway}`)
  return words.sort().join(', ')
}
const both = '10.1.0.0/24 via 192.0.2.1, 10.2.0.0/24 via 192.0.2.2'

test.serial('status names the port that no host speaks by', async (t) => {
  const transit = ['bridge', { id: 'transit', adminUp: true }] as const
  await hosts.put(transit, ...tenant('east', 1, 100), ...tenant('west', 2, 200))
  await hosts.bind('a', 0)
  await hosts.bind('b', 1)
  const said = /BGP peer 192\.0\.2\.2 of router east: port east-up is linked, and no host speaks/
  t.regex(
    await until(
      () => status(0),
      (text) => said.test(text),
    ),
    said,
  )
  t.regex(await ping(), / 0 packets received/)
})

test.serial('two virtual routers tell each other their networks, and packets follow', async (t) => {
  for (const port of ['east-up', 'west-up'])
    t.notRegex(await type('host', hosts.ids[0] ?? '', 'add', 'binding', 'port', port), /rror/)
  t.is(await until(learned, (text) => text === both, 30_000), both)
  // BFD comes up seconds later. Only then does it tell of the move that follows.
  const session = /east +100 +192\.0\.2\.2 +200 +Established +\d+ s +1 +1 +up$/m
  const seen = await until(
    () => status(0),
    (text) => session.test(text),
    30_000,
  )
  t.regex(seen, session)
  t.notRegex(seen, /PROBLEM BGP/)
  t.regex(await ping(), / 3 packets received/)
})

test.serial('they may speak from two hosts, and stop', async (t) => {
  const binding = { host: hosts.ids[1] }
  await hosts.stage(0).ask('PATCH', '/v1/binding/west-up', binding)
  // With BFD up, by which the other learns of its end.
  const session = /west +200 +192\.0\.2\.1 +100 +Established .* up$/m
  t.regex(
    await until(
      () => status(1),
      (text) => session.test(text),
      30_000,
    ),
    session,
  )
  t.is(await until(learned, (text) => text === both, 30_000), both)
  t.regex(await ping(), / 3 packets received/)
  await hosts.stage(0).ask('DELETE', '/v1/binding/west-up')
  t.is(await until(learned, (text) => text === '', 30_000), '')
})
