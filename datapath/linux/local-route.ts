/** A temporary local route, which delivers the packets for an IPv6 address while that address is assigned again. */
import { bytesOf } from './host-route.ts'
import {
  addressText,
  destinationOf,
  dumpRoutes,
  hasRouteClass,
  protocolStatic,
  routeHeader,
  routeMessages,
  routeTypes,
  rta,
} from './kernel-route.ts'
import { flag, type NetlinkSocket } from './netlink.ts'

const limits = {
  /** The longest wait for the kernel's route. It usually takes less than a millisecond, but needs a carrier. */
  waitMs: 250,
  pauseMs: 1,
} as const

const tableLocal = 255 // RT_TABLE_LOCAL
const protocolKernel = 2 // RTPROT_KERNEL
const local = { table: tableLocal, type: routeTypes.local }
const pause = new Int32Array(new SharedArrayBuffer(4))

/** Keeps the address of `cidr` local while `reassign` removes it from an interface and adds it. @throws NetlinkError */
export function keepLocal(
  socket: NetlinkSocket,
  index: number,
  cidr: string,
  reassign: () => void,
): void {
  const address = bytesOf(cidr.split('/')[0] ?? '')
  const dst = `${addressText(address)}/128`
  const route = routeHeader(6, 128, { ...local, protocol: protocolStatic })
    .attribute(rta.dst, address)
    .attributeU32(rta.outInterface, index)
    .finish()
  const isKernelRoute = (payload: Uint8Array) =>
    hasRouteClass(payload, { ...local, protocol: protocolKernel }) && destinationOf(payload) === dst
  socket.change(
    `add the local route to ${dst}`,
    routeMessages.newRoute,
    flag.create | flag.replace,
    route,
  )
  try {
    reassign()
    // The kernel adds its local route from a work queue, even without duplicate address detection.
    const endMs = performance.now() + limits.waitMs
    while (!dumpRoutes(socket, 6).some(isKernelRoute) && performance.now() < endMs)
      Atomics.wait(pause, 0, 0, limits.pauseMs)
  } finally {
    socket.change(`remove the local route to ${dst}`, routeMessages.delRoute, 0, route)
  }
}
