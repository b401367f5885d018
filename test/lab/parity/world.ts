/**
 * The machine of the cases. Each case gets two containers that differ only in their network and lists. Each network
 * also has a neighbor, which has both lists on MidoNet.
 *
 *   bridge ── Docker's bridge ──┐
 *                               ├── the host ── outside: all sites, the host's DNS server, the containers' own
 *   listed ── MidoNet, a list ──┘
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { waitFor } from '../../wait.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../dns-upstream.ts'
import { Engine, EngineError, hostAddress, image, outsideAddress } from '../engine.ts'
import { timers } from '../timers.ts'
import { type Case, type Origin, servedPort } from './case.ts'
import { buildClients, nginxCommand, nginxPort } from './clients.ts'
import { fetchPage, type Path, servePages } from './pages.ts'
import { siteSubnets, Zone } from './zone.ts'

/** The hold time of a case with `isHoldShort`. It exceeds the short TTLs, as the real one does. */
export const shortHoldMs = 5_000

const [hostAddress6, outsideAddress6, ownServer] = ['2001:db8::1', '2001:db8::2', '44.0.0.53']
const proxyDns = `--dns=${dnsProxyAddress}`
/** A reset spares the clients their timeouts for each large answer. */
const filters = { udp: 'udp dport 53 drop', tcp: 'tcp dport 53 reject with tcp reset' } as const
const sides = {
  bridge: { driver: 'bridge', number: 1 },
  listed: { driver: 'midonet', number: 2 },
} as const
type SideName = keyof typeof sides

/** One of the two containers. */
export interface Side {
  readonly name: SideName
  readonly namespace: string
  readonly neighbor: Path
  /** The paths to its published port. */
  readonly published: Readonly<Record<Origin, Path>>
}

export class World {
  readonly engine: Engine
  readonly #folder = mkdtempSync(join(tmpdir(), 'midonet-clients-'))
  readonly #servers = { host: new MockUpstream(), own: new MockUpstream() }
  /** The functions that end the page servers of the machine, and of the current case. */
  readonly #closers: Record<'machine' | 'case', (() => void)[]> = { machine: [], case: [] }
  #mounts: readonly string[] = []
  #isHoldShort = false

  private constructor(engine: Engine) {
    this.engine = engine
  }

  static async start(): Promise<World> {
    const engine = await Engine.start([], {}, async (engine) => {
      await setResolvers(engine, outsideAddress)
      await engine.sh(`ip address add ${hostAddress6}/64 dev eth0 nodad
        ip -6 route add default via ${outsideAddress6}
        ip -n outside address add ${outsideAddress6}/64 dev eth0 nodad
        ip -n outside -6 route add default via ${hostAddress6}
        for subnet in ${siteSubnets.join(' ')}; do ip -n outside route add local $subnet dev lo; done`)
    })
    const world = new World(engine)
    await world.#prepare().catch(async (error) => {
      await world.close()
      throw error
    })
    return world
  }

  async #prepare(): Promise<void> {
    const outside = await this.engine.namespaceOf('outside')
    this.#mounts = await buildClients(this.#folder)
    this.#closers.machine.push(await servePages(outside, 80))
    await this.#servers.host.listen(outsideAddress, 53, outside)
    await this.#servers.own.listen(ownServer, 53, outside)
    // Docker before 27 would route these clients, and spare them the timeouts of the host's NAT.
    await this.engine.sh(`nft 'add table ip6 bridged
      add chain ip6 bridged out { type nat hook postrouting priority 100; }
      add rule ip6 bridged out ip6 saddr fd00:${sides.bridge.number}::/64 oifname eth0 masquerade'`)
    for (const [name, { driver, number }] of Object.entries(sides)) {
      const create = ['network', 'create', '-d', driver, '--subnet']
      const ipv6 = ['--ipv6', '--subnet', `fd00:${number}::/64`]
      await this.engine.mustDocker(...create, `10.${number}.4.0/24`, `${name}4`)
      await this.engine.mustDocker(...create, `10.${number}.6.0/24`, ...ipv6, `${name}6`)
      await Promise.all([4, 6].map((version) => this.#startNeighbor(name, `${name}${version}`)))
    }
  }

  async #startNeighbor(side: string, network: string): Promise<void> {
    const lists = [`ingress=listed:${servedPort}`, 'egress=none']
    const policy = [proxyDns, ...lists.map((list) => `--label=org.midonet.${list}`)]
    const name = `neighbor-${network}`
    await this.engine.sleeper(
      name,
      network,
      '--network-alias=neighbor',
      ...(side === 'listed' ? policy : []),
    )
    this.#closers.machine.push(await servePages(await this.engine.namespaceOf(name), servedPort))
  }

  /** Replaces the zone, the network's filter and the containers of the last case. */
  async setUp(drawn: Case): Promise<{ zone: Zone; bridge: Side; listed: Side }> {
    const { hasOwnServer, truncation, blocked, isHoldShort, isStored } = drawn.settings
    for (const close of this.#closers.case.splice(0)) close()
    await this.engine.sh('docker ps -aq --filter label=case | xargs -r docker rm -f')
    if (isHoldShort !== this.#isHoldShort) {
      await this.engine.stopAgent()
      await this.engine.startAgent('022', isHoldShort ? timers({ dnsHold: shortHoldMs }) : {})
      this.#isHoldShort = isHoldShort
    }
    const zone = new Zone(drawn.sites, truncation === 'partial')
    // The other server knows no name, so that a query to the wrong one fails.
    for (const [name, server] of Object.entries(this.#servers)) {
      const hasZone = hasOwnServer === (name === 'own')
      server.tamper = hasZone ? (_, query) => [zone.respond(query)] : undefined
      server.seen.length = 0
    }
    await this.engine.sh(`ip netns exec outside nft 'flush ruleset; add table inet dns
      add chain inet dns in { type filter hook input priority 0; }
      ${blocked === undefined ? '' : `add rule inet dns in ${filters[blocked]}`}'`)
    if (isStored) await this.setList(drawn.list)
    const [bridge, listed] = await Promise.all([
      this.#startSide('bridge', drawn),
      this.#startSide('listed', drawn),
    ])
    return { zone, bridge, listed }
  }

  async setList(list: readonly string[]): Promise<void> {
    const { code, stderr } = await this.engine.midonet('policy', 'set', 'sites', ...list)
    if (code !== 0) throw new EngineError(`policy set: ${stderr}`)
  }

  async #startSide(name: SideName, { settings, list }: Case): Promise<Side> {
    const { engine } = this
    const network = `${name}${settings.hasIpv6 ? 6 : 4}`
    const port = 9000 + sides[name].number
    const policy = [
      proxyDns,
      `--label=org.midonet.egress=${settings.isStored ? '@sites' : list.join(' ')}`,
      ...(settings.ingress ? [`--label=org.midonet.ingress=${settings.ingress}`] : []),
    ]
    await engine.mustDocker(
      ...['run', '-d', '--name', name, '--label=case', '--network', network],
      ...['-p', `${port}:${servedPort}`, ...this.#mounts],
      ...(name === 'listed' ? policy : []),
      ...(settings.hasOwnServer ? ['--dns', ownServer] : []),
      ...settings.search.map((domain) => `--dns-search=${domain}`),
      ...settings.options.map((option) => `--dns-opt=${option}`),
      ...[image, ...nginxCommand],
    )
    const namespace = await engine.namespaceOf(name)
    this.#closers.case.push(await servePages(namespace, servedPort))
    await waitFor(
      'nginx',
      () => fetchPage({ namespace, host: '127.0.0.1', port: nginxPort }),
      /Server: nginx/,
    )
    const [outside, host] = [await engine.namespaceOf('outside'), hostNamespaceOf(engine)]
    const published = {
      outside: { namespace: outside, host: hostAddress, port },
      outside6: { namespace: outside, host: hostAddress6, port },
      localhost: { namespace: host, host: '127.0.0.1', port },
      localhost6: { namespace: host, host: '::1', port },
    }
    const address = await engine.address(`neighbor-${network}`, network)
    return { name, namespace, neighbor: { namespace, host: address, port: servedPort }, published }
  }

  async close(): Promise<void> {
    for (const close of Object.values(this.#closers).flat()) close()
    for (const server of Object.values(this.#servers)) server.close()
    await this.engine.close()
    rmSync(this.#folder, { recursive: true, force: true })
  }
}
