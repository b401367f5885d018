/**
 * Two BGP gateway hosts with real upstream routers, and a third host that uses their routes.
 *
 *   a ── host 3 ┬ host 1 ─ up1 ═ r1 (AS 3) ┐
 *               └ host 2 ─ up2 ═ r2 (AS 4) ┴ lan ── o, whose default route is r1
 */
import { waitFor } from '../../wait.ts'
import { Hosts, HostsError, hostName } from '../hosts.ts'
import { guest } from '../stage.ts'
import { Pings } from '../traffic/pings.ts'
import { learnedBy, sessionsOf, startRouter } from './bgp-world.ts'

export const [world, outside, publicNet] = ['198.51.100.0/24', '198.51.100.9', '203.0.113.0/24']

export const gateways = [
  { name: 'r1', port: 'up1', host: 0, asn: 3, net: '10.0.1' },
  { name: 'r2', port: 'up2', host: 1, asn: 4, net: '10.0.2' },
] as const
export type Gateway = (typeof gateways)[number]

/** Shared namespaces. A namespace that is created within a host is invisible to other hosts. */
export const shared = {
  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await guest.run('sh', '-c', script)
    return code === 0 ? stdout : `${stdout}${stderr} (status ${code})`
  },
}

/** Starts the hosts and the upstream routers, which use the BFD profile `profile`. @throws HostsError */
export async function openGateways(profile: 'fast' | 'patient' | undefined): Promise<Hosts> {
  const hosts = await Hosts.open()
  for (const { dir } of hosts.stages) await shared.sh(`chmod 711 ${dir}`)
  hosts.addStation('a', 2, ['addr add 172.16.0.2/24 dev eth0', 'route add default via 172.16.0.1'])
  let errors = await createLinks()
  for (const [index, { name, asn, net }] of gateways.entries()) {
    const more = profile === undefined ? [] : ['bfd', `bfd profile ${profile}`]
    const settings = { asn, routerId: `198.51.100.${index + 1}`, networks: [world] }
    const other = { address: `198.51.100.${2 - index}`, asn: 4 - index }
    const peers = [{ address: `${net}.1`, asn: 100, more }, other]
    errors += await startRouter(shared, `hs-${name}`, { ...settings, peers })
  }
  if (errors !== '') throw new HostsError(errors)
  await hosts.put(...topology(profile !== undefined))
  await hosts.bind('a', 2)
  for (const gateway of gateways) await bindGateway(hosts, gateway)
  return hosts
}

/** Stops everything. Returns what `midonet agent --clean` printed or left behind. */
export async function closeGateways(hosts: Hosts): Promise<string> {
  await shared.sh('kill $(cat /run/router-hs-r*/*.pid); rm -rf /run/router-hs-r*')
  const remains = await Promise.all(
    hosts.stages.map(async (stage) => {
      await stage.stopAgent('TERM')
      const list = `ls ${stage.dir}/run/bgp 2>/dev/null; ip link 2>/dev/null | grep " mb"; true`
      return (await stage.clean()) + (await stage.sh(list))
    }),
  )
  await hosts.close()
  return remains.join('')
}

export function bindGateway(hosts: Hosts, { port, host }: Gateway): Promise<void> {
  return hosts.put(['binding', { id: port, host: hosts.ids[host] ?? '', interface: port }])
}

/** Returns whether the upstream router of a gateway sends the advertised network to that gateway. */
export async function isUsedByPeer({ name, net }: Gateway): Promise<boolean> {
  return (await shared.sh(`ip -n hs-${name} route show ${publicNet}`)).includes(`via ${net}.1 `)
}

/** Waits until both gateways carry traffic in both directions. @throws WaitError */
export async function waitForGateways(hosts: Hosts, bfd: 'up' | '-'): Promise<void> {
  const both = gateways.map(({ net }) => `${world} via ${net}.2`).join(', ')
  await waitFor('the routes of both gateways', () => learnedBy(hosts.stage(2)), both, 90_000)
  for (const gateway of gateways) {
    await waitFor('the advertised route', () => isUsedByPeer(gateway), true, 90_000)
    const sessions = () => sessionsOf(hosts.stage(gateway.host))
    await waitFor('the session', sessions, `${gateway.net}.2 Established ${bfd}`)
  }
}

/** Runs `act` while station a pings the external host 50 times per second. @throws WaitError */
export async function pingDuring(hosts: Hosts, act: () => Promise<unknown>): Promise<Pings> {
  const ping = ['busybox', 'ping', '-i', '0.02', '-w', '120', outside]
  const child = hosts.stage(2).spawn('ip', 'netns', 'exec', 'hs-a', ...ping)
  const pings = new Pings(child)
  try {
    await pings.waitForReplies(10)
    await act()
    await pings.waitForReplies(50)
    return pings
  } finally {
    child.kill()
  }
}

/** Sends a signal to FRR on a gateway. After `STOP`, its peer sees the silence of a host without power. */
export function signalFrr(hosts: Hosts, { host }: Gateway, signal: string): Promise<string> {
  return shared.sh(`kill -${signal} $(cat ${hosts.stage(host).dir}/run/bgp/*/*.pid)`)
}

/** Creates the links from the gateways to their upstream routers, and the LAN that connects those routers. */
function createLinks(): Promise<string> {
  return shared.sh(`set -e
for n in r1 r2 lan o; do ip netns add hs-$n; ip -n hs-$n link set lo up; done
ip -n hs-lan link add br0 type bridge
ip -n hs-lan link set br0 up
${gateways
  .map(
    ({ name, port, host, net }) => `
ip link add ${port} netns ${hostName(host)} type veth peer name eth0 netns hs-${name}
ip -n ${hostName(host)} link set ${port} up
ip -n hs-${name} addr add ${net}.2/30 dev eth0
ip -n hs-${name} link set eth0 up`,
  )
  .join('')}
for n in r1:198.51.100.1 r2:198.51.100.2 o:${outside}; do
  ip -n hs-lan link add v\${n%%:*} type veth peer name eth1 netns hs-\${n%%:*}
  ip -n hs-lan link set v\${n%%:*} master br0 up
  ip -n hs-\${n%%:*} addr add \${n#*:}/24 dev eth1
  ip -n hs-\${n%%:*} link set eth1 up
done
ip -n hs-o route add default via 198.51.100.1
`)
}

/** Returns the topology: outbound traffic uses SNAT, and both gateways can translate the replies. */
function topology(bfd: boolean) {
  const target = {
    first: '203.0.113.10',
    last: '203.0.113.10',
    ports: { first: 1024, last: 65_535 },
  }
  const router = { kind: 'router', router: 'edge', adminUp: true } as const
  const condition = { outPortGroup: { is: 'ups' } }
  const back = { dst: { is: '203.0.113.10/32' } }
  const snat = { kind: 'snat', targets: [target], verdict: 'accept' }
  return [
    ['portGroup', { id: 'ups', stateful: true }],
    ['chain', { id: 'out' }],
    ['chain', { id: 'in' }],
    ['rule', { id: 'snat', chain: 'out', position: 1, condition, action: snat }],
    [
      'rule',
      {
        id: 'back',
        chain: 'in',
        position: 1,
        condition: back,
        action: { kind: 'reverseSnat', verdict: 'accept' },
      },
    ],
    ['router', { id: 'edge', adminUp: true, asn: 100, inboundChain: 'in', outboundChain: 'out' }],
    ['bridge', { id: 'inside', adminUp: true, mtu: 1450 }],
    ['port', { id: 'in-r', kind: 'bridge', bridge: 'inside', adminUp: true, peer: 'r-in' }],
    [
      'port',
      {
        ...router,
        id: 'r-in',
        peer: 'in-r',
        mac: '02:00:00:00:e1:01',
        addresses: ['172.16.0.1/24'],
      },
    ],
    ['port', { id: 'a', kind: 'bridge', bridge: 'inside', adminUp: true }],
    ...gateways.flatMap(({ port, asn, net }) => {
      const mac = `02:00:00:00:e1:1${asn}`
      const own = { ...router, id: port, mac, addresses: [`${net}.1/30`], portGroups: ['ups'] }
      const peer = { id: `peer-${port}`, router: 'edge', asn, address: `${net}.2`, bfd }
      return [
        ['port', own],
        ['bgpPeer', { ...peer, connectRetry: 1 }],
      ] as const
    }),
    ['bgpNetwork', { id: 'public', router: 'edge', prefix: publicNet }],
  ] as const
}
