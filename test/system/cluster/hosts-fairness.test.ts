/**
 * A container floods connections to a member of a security group on another host.
 *
 *   target (host 1), beside, beside2 (host 2) ─ red ─ router ─ blue ─ routed, routed2 (host 2)
 */
import test, { type ExecutionContext } from 'ava'
import { sendTcp, serveTcp } from '../../lab/hosts/hosts-traffic.ts'
import { Hosts } from '../../lab/hosts.ts'
import { eventually } from '../../wait.ts'

const limit = 100
const networks = { red: 1, blue: 2 } as const
const stations = {
  target: ['red', 2],
  beside: ['red', 3],
  beside2: ['red', 4],
  routed: ['blue', 3],
  routed2: ['blue', 4],
} as const
type Station = keyof typeof stations
const names = ['target', 'beside', 'beside2', 'routed', 'routed2'] as const
let hosts: Hosts

const macOf = (network: number, last: number) => `02:00:00:00:0${network}:0${last}`
const ipOf = (name: Station) => `10.${networks[stations[name][0]]}.0.${stations[name][1]}`

test.before(async () => {
  hosts = await Hosts.open({ count: 2, settings: { MIDONET_PORT_CONNECTION_LIMIT: `${limit}` } })
  const all = { condition: { flow: { is: 'forward' } }, action: { kind: 'accept' } }
  await hosts.put(
    ['router', { id: 'r', adminUp: true }],
    ['chain', { id: 'group' }],
    ['rule', { id: 'all', chain: 'group', position: 1, ...all }],
    ...Object.entries(networks).flatMap(([bridge, network]) => linkOf(bridge, network)),
  )
  for (const name of names) await addStation(name)
  await hosts.synchronize()
  for (const name of ['target', 'beside2'] as const) await serveTcp(hosts, name)
})

test.after.always(() => hosts?.close())

function linkOf(bridge: string, network: number) {
  const [inner, outer] = [`${bridge}-r`, `r-${bridge}`]
  const own = { mac: macOf(network, 1), addresses: [`10.${network}.0.1/24`] }
  return [
    ['bridge', { id: bridge, adminUp: true, mtu: 1450 }],
    ['port', { id: inner, kind: 'bridge', bridge, adminUp: true, peer: outer }],
    ['port', { id: outer, kind: 'router', router: 'r', adminUp: true, peer: inner, ...own }],
  ] as const
}

async function addStation(id: Station): Promise<void> {
  const [bridge, last] = stations[id]
  const [mac, host] = [macOf(networks[bridge], last), id === 'target' ? 0 : 1]
  hosts.addStation(id, host, [
    `link set eth0 address ${mac}`,
    `addr add ${ipOf(id)}/24 dev eth0`,
    `route add default via 10.${networks[bridge]}.0.1`,
  ])
  const port = { id, kind: 'bridge', bridge, adminUp: true }
  const chains = id === 'target' ? { inboundChain: 'group', outboundChain: 'group' } : {}
  await hosts.put(['port', { ...port, ...chains, stations: [{ mac, addresses: [ipOf(id)] }] }])
  await hosts.bind(id, host)
}

async function checkAnswered(t: ExecutionContext, from: Station, to: Station): Promise<void> {
  const said = await sendTcp(hosts, from, ipOf(to), 5)
  t.is(said, `from ${ipOf(from)} got 5\n`)
}

/** Sends a few datagrams, each from a new port. Batches are small because the counters of Open vSwitch lag. */
function flood(from: Station): Promise<string> {
  const send = `echo >/dev/udp/${ipOf('target')}/80`
  return hosts.in(from, `bash -c 'for _ in {1..${limit / 5}}; do ${send}; done'`)
}

/** Returns the connection counters that the target's host has for a port. */
async function useOf(port: Station): Promise<{ open: number; refused: number }> {
  const { forwarding } = Object(await hosts.stage(0).ask('GET', '/status'))
  const uses: { port: string; open: number; refused: number }[] =
    forwarding.forwarder.portConnections
  return uses.find((use) => use.port === port) ?? { open: 0, refused: 0 }
}

/** Floods until the flooder has reached its limit and further connections are denied. */
async function floodToLimit(t: ExecutionContext, flooder: Station): Promise<void> {
  const use = async () => {
    await flood(flooder)
    return useOf(flooder)
  }
  const atLimit = await eventually(t, use, ({ open }) => open >= limit)
  await eventually(t, use, ({ refused }) => refused > atLimit.refused)
}

for (const [flooder, other] of [
  ['beside', 'beside2'],
  ['routed', 'routed2'],
] as const)
  test.serial(`a flooder on another host blocks only itself: ${flooder}`, async (t) => {
    await checkAnswered(t, flooder, 'target')
    await floodToLimit(t, flooder)
    await checkAnswered(t, other, 'target')
    await checkAnswered(t, 'target', 'beside2')
  })

test.serial("the next agent also enforces the flooder's limit", async (t) => {
  await floodToLimit(t, 'routed')
  await hosts.stage(0).stopAgent('KILL')
  await hosts.stage(0).startAgent()
  // Some of the earlier connections may have expired.
  await floodToLimit(t, 'routed')
  await checkAnswered(t, 'routed2', 'target')
})
