/**
 * The servers whose direct connections have got another source port (simulator/balancer/direct.ts). A router
 * translates only the packets of members, so a server that leaves its pool must count as one until they have ended.
 */
import type { Connections } from '../../datapath/datapath.ts'
import {
  type ConnectionTuple,
  connectionProtocol,
  isIpv6Connection,
  reverseTuple,
} from '../../packet/connection.ts'
import { directOrigin } from '../../packet/ct.ts'
import { isSameAddress } from '../../packet/translate.ts'
import type { DirectService } from '../../simulator/compile/balancer.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { anyPort } from '../../simulator/device/balancer.ts'
import type { VirtualRouter } from '../../simulator/device/device.ts'
import { keyKinds } from '../../simulator/state/entry.ts'
import { ctZoneOf } from '../../simulator/state/zones.ts'
import { valueAt } from '../../values/lookup.ts'
import { endsOfKey, originOf } from '../offload/convert.ts'
import { keyKindOf } from '../sync/record.ts'
import { addressOfWords } from './location.ts'

/** The number of ports of one server above which all its ports count. Its clients choose them if it serves all. */
const portsMax = 16

/** A connection of a load balancer, before and after its translation. */
interface Translation {
  readonly router: VirtualRouter
  readonly protocol: number
  readonly isIpv6: boolean
  readonly request: ConnectionTuple
  readonly arrived: ConnectionTuple
}

/** Returns the services of each router. It reads all connections once. */
export function findDirectServices(
  routers: readonly VirtualRouter[],
  topology: VirtualTopology,
  connections: Connections | undefined,
): ReadonlyMap<VirtualRouter, readonly DirectService[]> {
  const servers = new Map<string, { first: Translation; ports: Set<number> }>()
  for (const translations of [inFlowState(routers, topology), inDatapath(routers, connections)])
    for (const translation of translations) {
      const { router, protocol, request, arrived } = translation
      if (!isSameAddress(request.dst, arrived.dst) || request.ports === arrived.ports) continue
      const name = `${router.id} ${protocol} ${request.dst}`
      const server = servers.get(name) ?? { first: translation, ports: new Set() }
      server.ports.add(request.ports >>> 16)
      servers.set(name, server)
    }
  const services = new Map(routers.map((router): [VirtualRouter, DirectService[]] => [router, []]))
  for (const { first, ports } of servers.values()) {
    const address = addressOfWords(first.request.dst, first.isIpv6)
    for (const port of ports.size > portsMax ? [anyPort] : ports)
      services.get(first.router)?.push({ protocol: first.protocol, address, port })
  }
  return services
}

function* inFlowState(
  routers: readonly VirtualRouter[],
  { state, zones }: VirtualTopology,
): Iterable<Translation> {
  const byZone = new Map(routers.map((router) => [router.zone, router]))
  for (const { zoneNumber, protocol, book, forward, backward } of state.snapshot()) {
    const router = valueAt(byZone, zones.at(zoneNumber))
    if (router === undefined || keyKindOf(forward) !== keyKinds.balance) continue
    const request = endsOfKey(forward)
    const reply = endsOfKey(backward)
    if (request === undefined || reply === undefined) continue
    yield { router, protocol, isIpv6: book !== undefined, request, arrived: reverseTuple(reply) }
  }
}

function* inDatapath(
  routers: readonly VirtualRouter[],
  connections: Connections | undefined,
): Iterable<Translation> {
  const byZone = new Map(routers.map((router) => [ctZoneOf(router.zone, 'balance'), router]))
  for (const connection of connections?.list((zone) => byZone.has(zone)) ?? []) {
    const { key, zone, mark, translated } = connection
    const router = byZone.get(zone)
    if (router === undefined || mark !== directOrigin || translated === undefined) continue
    yield {
      router,
      protocol: connectionProtocol(key),
      isIpv6: isIpv6Connection(key),
      request: originOf(connection),
      arrived: translated,
    }
  }
}
