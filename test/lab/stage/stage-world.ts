/**
 * A declarative test topology of endpoints, bridges, routers and chains. It is turned into network
 * namespaces, veth pairs and one transaction.
 */
import type { Condition, RuleAction } from '../../../topology/model.ts'
import type { Named, Stage } from '../stage.ts'

interface Filter {
  /** The names of the chains for traffic into and out of the device. */
  readonly inbound?: string
  readonly outbound?: string
}

export interface WorldBridge {
  readonly mtu?: number
  /** The bridge's router, and the router's address in CIDR notation. */
  readonly router?: string
  readonly address?: string
  readonly address6?: string
}

/** A namespace whose eth0 is attached to the datapath. Its default route points to the router. */
export interface WorldStation extends Filter {
  readonly address: string
  readonly mtu?: number
  readonly gateway?: string
  readonly address6?: string
  readonly gateway6?: string
  /** The bridge that the endpoint is attached to. */
  readonly bridge?: string
  /** The VLAN of the endpoint's access port. */
  readonly vlan?: number
  /** The router that the endpoint is attached to instead of a bridge, and the router's address. */
  readonly router?: string
  readonly routerAddress?: string
  readonly routerAddress6?: string
}

export interface WorldRoute {
  readonly router: string
  readonly dst: string
  /** The station that the port belongs to, and the next hop. */
  readonly station: string
  readonly gateway: string
}

export interface WorldRule {
  readonly condition?: Condition
  readonly action: RuleAction
}

export interface WorldSpec {
  readonly bridges: Readonly<Record<string, WorldBridge>>
  readonly stations: Readonly<Record<string, WorldStation>>
  readonly routes?: readonly WorldRoute[]
  readonly chains?: Readonly<Record<string, readonly WorldRule[]>>
}

interface Operation {
  readonly op: 'put'
  readonly kind: string
  readonly id: string
  readonly value: Named
}

/** Creates the namespaces, starts the agent and writes the topology. */
export async function furnishWorld(stage: Stage, spec: WorldSpec): Promise<void> {
  for (const [index, [name, station]] of Object.entries(spec.stations).entries()) {
    await addStation(stage, name, station)
    await stage.place(`v${name}`, index)
  }
  await stage.startAgent()
  const ids = new Map<string, string>()
  for (const name of Object.keys(spec.stations)) ids.set(name, await stage.hostOf(`v${name}`).id())
  const answer = await stage.ask('POST', '/v1/transaction', { operations: topologyOf(spec, ids) })
  const failed = typeof answer === 'object' && answer !== null && 'code' in answer
  if (failed) throw new WorldError(`the world is refused: ${JSON.stringify(answer)}`)
}

/** The agent rejected the topology, or a setup script failed. */
export class WorldError extends Error {
  override readonly name = 'WorldError'
}

async function addStation(stage: Stage, name: string, station: WorldStation): Promise<void> {
  const { address, gateway, address6, gateway6, mtu = 1500 } = station
  await stage.addStation(name)
  const script = [
    'set -e',
    `ip link add v${name} mtu ${mtu} type veth peer name eth0 mtu ${mtu} netns ${name}`,
    `ip link set v${name} up`,
    `ip -n ${name} link set lo up`,
    `ip -n ${name} addr add ${address} dev eth0`,
    `ip -n ${name} link set eth0 up`,
    ...(gateway === undefined ? [] : [`ip -n ${name} route add default via ${gateway}`]),
    ...(address6 === undefined ? [] : [`ip -n ${name} addr add ${address6} dev eth0 nodad`]),
    ...(gateway6 === undefined ? [] : [`ip -n ${name} route add default via ${gateway6}`]),
  ].join('\n')
  const said = await stage.sh(script)
  if (said !== '') throw new WorldError(`station ${name}: ${said}`)
}

/** `hosts` has the id of each station's host. */
function topologyOf(spec: WorldSpec, hosts: ReadonlyMap<string, string>): readonly Operation[] {
  const operations: Operation[] = []
  const put = (kind: string, value: Named): void => {
    operations.push({ op: 'put', kind, id: value.id, value })
  }
  const routers = [...Object.values(spec.bridges), ...Object.values(spec.stations)]
    .map(({ router }) => router)
    .filter((router) => router !== undefined)
  for (const id of new Set(routers)) put('router', { id, adminUp: true })
  for (const [chain, rules] of Object.entries(spec.chains ?? {})) {
    put('chain', { id: chain })
    for (const [position, rule] of rules.entries())
      put('rule', { id: `${chain}-${position}`, chain, position, ...rule })
  }
  for (const [index, [id, bridge]] of Object.entries(spec.bridges).entries())
    putBridge(put, id, bridge, index)
  for (const [index, [id, station]] of Object.entries(spec.stations).entries())
    putStation(put, id, station, { host: hosts.get(id) ?? '', index })
  for (const { router, dst, station, gateway } of spec.routes ?? []) {
    const src = dst.includes(':') ? '::/0' : '0.0.0.0/0'
    const route = { id: `to-${dst.replace(/\W/g, '-')}`, router, src, dst }
    put('route', { ...route, action: 'port', port: station, gateway, weight: 100 })
  }
  return operations
}

type Put = (kind: string, value: Named) => void

function putBridge(put: Put, id: string, bridge: WorldBridge, index: number): void {
  const { mtu = 1500, router, address, address6 } = bridge
  put('bridge', { id, adminUp: true, mtu })
  if (router === undefined) return
  const inner = { id: `${id}-${router}`, kind: 'bridge', bridge: id, adminUp: true }
  const outer = { id: `${router}-${id}`, kind: 'router', router, adminUp: true }
  put('port', { ...inner, peer: outer.id })
  const ipv6 = address6 === undefined ? {} : { addresses6: [address6] }
  const own = { mac: mac(0xe0, index), addresses: [address], ...ipv6 }
  put('port', { ...outer, peer: inner.id, ...own })
}

function putStation(
  put: Put,
  id: string,
  station: WorldStation,
  { host, index }: { readonly host: string; readonly index: number },
): void {
  const { bridge, vlan, router, routerAddress, routerAddress6, inbound, outbound } = station
  const port = {
    id,
    adminUp: true,
    ...(inbound === undefined ? {} : { inboundChain: inbound }),
    ...(outbound === undefined ? {} : { outboundChain: outbound }),
  }
  if (bridge !== undefined)
    put('port', { ...port, kind: 'bridge', bridge, ...(vlan === undefined ? {} : { vlan }) })
  else {
    const ipv6 = routerAddress6 === undefined ? {} : { addresses6: [routerAddress6] }
    const own = { mac: mac(0xf0, index), addresses: [routerAddress], ...ipv6 }
    put('port', { ...port, kind: 'router', router, ...own })
  }
  put('binding', { id, host, interface: `v${id}` })
}

function mac(kind: number, index: number): string {
  return `02:00:00:00:${kind.toString(16)}:${index.toString(16).padStart(2, '0')}`
}
