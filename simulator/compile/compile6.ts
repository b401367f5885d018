/** Compilation of the IPv6 parts of router ports and routes. */
import { parseIpv6, parseMac } from '../../packet/address.ts'
import { type Cidr6, linkLocalOf, networkOf6, parseCidr6, wordsOf6 } from '../../packet/address6.ts'
import type { Route, RouterPort } from '../../topology/model.ts'
import type {
  Advertisement,
  PortAddress6,
  RouterPort6,
  VirtualRoute6,
  VirtualRouterPort,
} from '../device/device.ts'
import { AddressTable } from '../table/address-table.ts'

const localWeight = -1
const connectedWeight = 0

/** The default times of router advertisements, in seconds. */
const defaults = { interval: 200, valid: 2_592_000, preferred: 604_800 } as const

/** Compiles the IPv6 configuration of a port. `connect6` adds its connected routes. */
export function compileRouterPort6(port: RouterPort): RouterPort6 | undefined {
  if (port.addresses6 === undefined) return undefined
  const linkLocal = portAddress(linkLocalOf(parseMac(port.mac) ?? 0), 64)
  const configured = port.addresses6
    .flatMap((text) => parseCidr6(text) ?? [])
    .map(({ address, prefixLength }) => portAddress(address, prefixLength))
  const addresses = [...configured, linkLocal]
  const neighbors = new AddressTable<number>()
  for (const { address, mac } of port.neighbors6 ?? []) {
    const words = parseIpv6(address)
    const number = parseMac(mac)
    if (words !== undefined && number !== undefined) neighbors.set(wordsOf6(words), number)
  }
  return {
    addresses,
    linkLocal,
    onLink: (port.onLink ?? []).flatMap((text) => parseIpv6(text) ?? []).map(wordsOf6),
    neighbors,
    learned: new AddressTable(),
    remoteNeighbors: new AddressTable(),
    nextHops: new AddressTable(),
    // Link-local addresses get no route, because they are scoped to the ingress port.
    localRoutes: configured
      .filter(isRouted)
      .map((own, at) => localRoute(`local6:${port.id}:${at}`, own)),
    routes: new Set(),
    advertisement: compileAdvertisement(port, configured.filter(isRouted)),
    advertiseMs: 0,
  }
}

/** Adds the connected routes of a port. */
export function connect6(port: VirtualRouterPort): void {
  const { ipv6 } = port
  if (ipv6 === undefined) return
  for (const [at, own] of ipv6.addresses.filter(isRouted).entries())
    if (own.prefixLength < 128)
      ipv6.routes.add({
        ...anywhere,
        id: `connected6:${port.id}:${at}`,
        dst: wordsOf6(networkOf6(own)),
        dstLength: own.prefixLength,
        weight: connectedWeight,
        action: 'port',
        port,
      })
}

/** Compiles an IPv6 route. Returns undefined for an IPv4 route. */
export function compileRoute6(
  route: Route,
  port: VirtualRouterPort | undefined,
): VirtualRoute6 | undefined {
  const src = parseCidr6(route.src)
  const dst = parseCidr6(route.dst)
  if (src === undefined || dst === undefined) return undefined
  const gateway = route.gateway === undefined ? undefined : parseIpv6(route.gateway)
  return {
    id: route.id,
    dst: wordsOf6(networkOf6(dst)),
    dstLength: dst.prefixLength,
    src: wordsOf6(networkOf6(src)),
    srcLength: src.prefixLength,
    weight: route.weight,
    action: route.action,
    port,
    gateway: gateway === undefined ? undefined : wordsOf6(gateway),
  }
}

function compileAdvertisement(
  { advertisement }: RouterPort,
  own: readonly Cidr6[],
): Advertisement | undefined {
  if (advertisement?.enabled !== true) return undefined
  const interval = advertisement.intervalSeconds ?? defaults.interval
  const { autonomous: byDefault = true } = advertisement
  const listed = advertisement.prefixes?.flatMap(({ prefix, autonomous }) => {
    const cidr = parseCidr6(prefix)
    return cidr === undefined ? [] : { cidr, autonomous }
  })
  const prefixes = listed ?? own.map((cidr) => ({ cidr, autonomous: undefined }))
  return {
    interval,
    lifetime: advertisement.lifetimeSeconds ?? 3 * interval,
    managed: advertisement.managed === true,
    otherConfiguration: advertisement.otherConfiguration === true,
    prefixes: prefixes.map(({ cidr, autonomous = byDefault }) => ({
      address: networkOf6(cidr),
      prefixLength: cidr.prefixLength,
      // SLAAC needs 64 bits for the interface identifier (RFC 4862).
      autonomous: autonomous && cidr.prefixLength === 64,
    })),
    dnsServers: (advertisement.dnsServers ?? []).flatMap((text) => parseIpv6(text) ?? []),
    valid: advertisement.validSeconds ?? defaults.valid,
    preferred: advertisement.preferredSeconds ?? defaults.preferred,
  }
}

function portAddress(address: bigint, prefixLength: number): PortAddress6 {
  return { words: wordsOf6(address), address, prefixLength }
}

function isRouted({ address }: PortAddress6): boolean {
  return address >> 118n !== 0xfe80n >> 6n
}

const anywhere = { src: [0, 0, 0, 0], srcLength: 0, gateway: undefined, port: undefined } as const

function localRoute(id: string, { words }: PortAddress6): VirtualRoute6 {
  return { ...anywhere, id, dst: words, dstLength: 128, weight: localWeight, action: 'local' }
}
