/** Detection of the load balancer clients and pools on this host (simulator/state/local-endpoints.ts). */
import { macHigh, macLow } from '../../packet/address.ts'
import { invalidateDevice } from '../../simulator/compile/learned.ts'
import { hasAddress, sharesLink } from '../../simulator/device/address.ts'
import type { VirtualVip } from '../../simulator/device/balancer.ts'
import type {
  VirtualPort,
  VirtualRouter,
  VirtualRouterPort,
} from '../../simulator/device/device.ts'
import { isTracked } from '../../simulator/port/tracked.ts'
import { LocalEndpoints } from '../../simulator/state/local-endpoints.ts'
import { addressTag, type Tag } from '../../simulator/table/tag.ts'

/** Returns whether a port is local and its connections are not replicated. */
export type IsHere = (port: string) => boolean

/** Returns a router's local clients and pools, or undefined if no pool is entirely local. */
export function findLocalEndpoints(
  router: VirtualRouter,
  isHere: IsHere,
): LocalEndpoints | undefined {
  const { balancer } = router
  if (balancer?.fitsDatapath !== true) return undefined
  const services = new Map<number, ReadonlySet<string>>()
  for (const vips of groupsOf(balancer.vips)) {
    const links = vips.flatMap(({ members }) =>
      members.map(({ address }) => {
        const link = linkTo(router, address)
        return link !== undefined && isLocal(link, address, isHere) ? link.id : ''
      }),
    )
    // Replies to the router's address may belong to another host's connections.
    const isOwn = vips.some(({ address }) =>
      [...router.ports].some((port) => hasAddress(port, address)),
    )
    if (isOwn || links.length === 0 || links.includes('')) continue
    const all = new Set(links)
    for (const address of vips.flatMap(addressesOf)) services.set(address | 0, all)
  }
  if (services.size === 0) return undefined
  const clients = new Map<number, string>()
  for (const link of router.ports) {
    if (link.peer?.kind !== 'bridge') continue
    for (const address of link.peer.bridge.addresses.keys())
      if (isLocal(link, address, isHere) && isClient(link, address >>> 0))
        clients.set(address, link.id)
  }
  const networks = [...router.ports].map(({ addresses }) => addresses)
  return new LocalEndpoints(clients, services, JSON.stringify(networks))
}

/** Compares two results. Returns the tags to invalidate, and whether connections become or cease to be local. */
export function compareLocalEndpoints(
  router: VirtualRouter,
  before: LocalEndpoints | undefined,
  after: LocalEndpoints | undefined,
): { readonly tags: readonly Tag[]; readonly come: boolean; readonly gone: boolean } {
  const tags: Tag[] = []
  if (before === undefined || after === undefined || before.shape !== after.shape) {
    invalidateDevice(router, tags)
    return { tags, come: after !== undefined, gone: before !== undefined }
  }
  const only = (one: LocalEndpoints, other: LocalEndpoints) =>
    [...one.clients].flatMap(([address, link]) =>
      other.clients.get(address) === link ? [] : address >>> 0,
    )
  const come = only(after, before)
  const gone = only(before, after)
  for (const address of [...come, ...gone]) tags.push(addressTag(router.id, address))
  // A deleted port's connections are removed with it, so the table need not be scanned.
  return { tags, come: come.length > 0, gone: gone.some((one) => endpointPortOf(router, one)) }
}

/** Returns the port, on any host, of the workload with an address on one of a router's links. */
export function endpointPortOf(router: VirtualRouter, address: number): VirtualPort | undefined {
  const link = [...router.ports].find((one) => sharesLink(one, address >>> 0))
  return link && endpointPortOn(link, address)
}

function isClient(link: VirtualRouterPort, address: number): boolean {
  const { router } = link
  if (router.balancer?.listens(address) === true) return false
  return sharesLink(link, address) && linkTo(router, address) === link
}

/**
 * Groups the VIPs that share a VIP or member address. Packets are classified by address, so a group is placed
 * as one.
 */
function groupsOf(vips: readonly VirtualVip[]): ReadonlySet<readonly VirtualVip[]> {
  const groups = new Map<number, readonly VirtualVip[]>()
  for (const vip of vips) {
    const met = new Set(addressesOf(vip).map((address) => groups.get(address) ?? []))
    const group = [vip, ...[...met].flat()]
    for (const address of group.flatMap(addressesOf)) groups.set(address, group)
  }
  return new Set(groups.values())
}

function addressesOf({ address, members }: VirtualVip): readonly number[] {
  return [address, ...members.map((member) => member.address)]
}

/** Returns the port of an address's connected route, if that route applies to all sources and connections. */
function linkTo({ routes }: VirtualRouter, address: number): VirtualRouterPort | undefined {
  let isSame = true
  const route = routes.lookup(0, address, {
    seeIpSrc(bits) {
      isSame &&= bits === 0
    },
    hash() {
      isSame = false
      return 0
    },
    seeIpDst() {},
    tag() {},
  })
  return isSame && route?.action === 'port' && route.gateway === undefined ? route.port : undefined
}

/** Returns the port of a statically known address. A learned address can move without notice. */
function endpointPortOn({ peer }: VirtualRouterPort, address: number): VirtualPort | undefined {
  const bridge = peer?.kind === 'bridge' ? peer.bridge : undefined
  const known = bridge?.addresses.get(address | 0)
  if (bridge === undefined || known?.learned !== false) return undefined
  const macEntry = bridge.macs.find(macHigh(known.mac), macLow(known.mac))
  return macEntry?.learned === false ? macEntry.port : undefined
}

/**
 * Returns whether an address is local. Chains between the router and the port could redirect it through
 * another host.
 */
function isLocal(link: VirtualRouterPort, address: number, isHere: IsHere): boolean {
  const port = endpointPortOn(link, address)
  if (port?.kind !== 'bridge' || !isHere(port.id) || !isTracked(port)) return false
  return [link, link.peer, port.bridge].every(
    (one) => (one?.inbound ?? one?.outbound) === undefined,
  )
}
