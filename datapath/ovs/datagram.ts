/**
 * Datagrams that the module's `ct` has reassembled. The upcall has the complete datagram and the size of its
 * largest fragment (OVS_PACKET_ATTR_MRU), and the module fragments it again on output. The agent treats this
 * like a segmentation offload, so only one fragment counts against the MTU.
 */
import { ipLength } from '../../packet/fragment.ts'
import { type Offload, segmentSizeOf } from '../datapath.ts'

/** VIRTIO_NET_HDR_GSO_UDP (linux/virtio_net.h): IP fragmentation. */
const toFragments = 3

/** Returns the offload of a datagram whose fragments had an IP length of up to `size`. */
export function offloadOfDatagram(packet: Uint8Array, size: number): Offload {
  const headers = ipLength(packet, 1) - 1
  const each = Math.max(1, size - headers)
  return Uint8Array.of(0, toFragments, 0, 0, each, each >>> 8, 0, 0, 0, 0)
}

/** The inverse of `offloadOfDatagram`. Returns 0 for a packet that was not reassembled. */
export function fragmentSizeOf(packet: Uint8Array, offload: Offload | undefined): number {
  return offload?.[1] === toFragments ? ipLength(packet, segmentSizeOf(offload)) : 0
}
