/**
 * Deletion of host conntrack entries for published ports. A UDP client that never pauses keeps its entry
 * alive, and with it the port's previous target. So does a TCP client that retransmits an unanswered SYN. A late
 * reply of the previous target creates a masqueraded entry in the other direction, which has the same effect.
 *
 * Constants are from linux/netfilter/nfnetlink.h and linux/netfilter/nfnetlink_conntrack.h.
 */
import { protoTcp } from '../../packet/extract.ts'
import type { Connections } from '../link.ts'
import {
  type Attribute,
  decodeAttributes,
  findAttribute,
  NetlinkError,
  NetlinkSocket,
  PayloadWriter,
} from './netlink.ts'

const netfilterProtocol = 12
const subsystem = 1 << 8 // NFNL_SUBSYS_CTNETLINK
const message = { get: subsystem | 1, delete: subsystem | 2 } as const
/** Requests both families. Each connection's message starts with its family. */
const anyFamily = 0
// enum ctattr_type, ctattr_tuple, ctattr_l4proto
const cta = { tupleOriginal: 1, tupleReply: 2, status: 3, id: 12, statusMask: 26 } as const
/** IPS_SEEN_REPLY, IPS_SRC_NAT and IPS_DST_NAT, which are in the last byte of the status. */
const status = { seenReply: 0x02, snat: 0x10, dnat: 0x20 } as const
const tupleProtocol = 2
const protocolAttribute = { number: 1, destinationPort: 3 } as const

/** Opens the connection tracking of the thread's network namespace. @throws SystemCallError */
export function openConnections(): Connections {
  const socket = new NetlinkSocket(netfilterProtocol)
  return {
    forget(protocol, ports) {
      let forgotten = 0
      const mask = protocol === protoTcp ? status.seenReply | status.dnat : 0
      const request = header(anyFamily)
      // Kernels before 5.15 ignore this filter.
      if (mask !== 0)
        request
          .attribute(cta.status, Uint8Array.of(0, 0, 0, status.dnat))
          .attribute(cta.statusMask, Uint8Array.of(0, 0, 0, mask))
      for (const { payload } of socket.dump('list connections', message.get, request.finish())) {
        const attributes = decodeAttributes(payload.subarray(4))
        const bits = findAttribute(attributes, cta.status)?.[3] ?? 0
        if ((bits & mask) !== (status.dnat & mask)) continue
        const isMasqueraded = (bits & (status.snat | status.dnat)) === status.snat
        const tuples = isMasqueraded ? [cta.tupleOriginal, cta.tupleReply] : [cta.tupleOriginal]
        if (tuples.some((type) => isTo(findAttribute(attributes, type), protocol, ports)))
          forgotten += deleteConnection(socket, payload[0] ?? anyFamily, attributes)
      }
      return forgotten
    },
  }
}

/** struct nfgenmsg */
function header(family: number): PayloadWriter {
  return new PayloadWriter().u8(family).u8(0).u16(0)
}

function isTo(
  tuple: Uint8Array | undefined,
  protocol: number,
  ports: ReadonlySet<number>,
): boolean {
  const inner = tuple && findAttribute(decodeAttributes(tuple), tupleProtocol)
  if (inner === undefined) return false
  const fields = decodeAttributes(inner)
  const [high, low] = findAttribute(fields, protocolAttribute.destinationPort) ?? []
  if (high === undefined || low === undefined) return false
  const number = findAttribute(fields, protocolAttribute.number)?.[0]
  return number === protocol && ports.has((high << 8) | low)
}

/** Deletes a connection. It is not an error if the connection has expired in the meantime. */
function deleteConnection(
  socket: NetlinkSocket,
  family: number,
  attributes: readonly Attribute[],
): number {
  const payload = header(family)
  const tuple = findAttribute(attributes, cta.tupleOriginal)
  const id = findAttribute(attributes, cta.id)
  if (tuple !== undefined) payload.nest(cta.tupleOriginal, (writer) => writer.bytes(tuple))
  if (id !== undefined) payload.attribute(cta.id, id)
  try {
    socket.change('delete connection', message.delete, 0, payload.finish())
    return 1
  } catch (error) {
    if (error instanceof NetlinkError && error.code === 'ENOENT') return 0
    throw error
  }
}
