/** The places of a load balancer's clients and members. */
import { macHigh, macLow } from '../../packet/address.ts'
import { sharesLink, sharesLink6 } from '../../simulator/device/address.ts'
import type {
  VirtualBridgePort,
  VirtualRouter,
  VirtualRouterPort,
} from '../../simulator/device/device.ts'
import type { AnyAddress } from '../../simulator/table/tag.ts'

/** Returns the address of a connection's tuple. */
export function addressOfWords(
  [a = 0, b = 0, c = 0, d = 0]: Uint32Array,
  isIpv6: boolean,
): AnyAddress {
  return isIpv6 ? [a, b, c, d] : a
}

/** Returns the router's port to the bridge whose subnets contain an address. */
export function linkTo(
  { ports }: VirtualRouter,
  address: AnyAddress,
): VirtualRouterPort | undefined {
  for (const port of ports) {
    if (port.peer?.kind !== 'bridge') continue
    if (typeof address === 'number' ? sharesLink(port, address) : sharesLink6(port, address))
      return port
  }
  return undefined
}

/** Returns the port, on any host, of the workload with an address on one of a router's bridges. */
export function workloadAt(
  router: VirtualRouter,
  address: AnyAddress,
): VirtualBridgePort | undefined {
  const peer = linkTo(router, address)?.peer
  if (peer?.kind !== 'bridge') return undefined
  const { addresses, addresses6, macs } = peer.bridge
  const known = typeof address === 'number' ? addresses.get(address | 0) : addresses6.get(address)
  const port = known && macs.find(macHigh(known.mac), macLow(known.mac))?.port
  return port?.peer === undefined ? port : undefined
}
