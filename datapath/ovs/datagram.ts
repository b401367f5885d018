/**
 * A datagram that the module's `ct` has put together from its fragments. It comes to the agent whole,
 * with the size of the largest fragment (OVS_PACKET_ATTR_MRU), and the module cuts it again when it
 * leaves. To the agent that is an offload: a packet still to be cut, of which one piece counts.
 */
import { ipLength } from '../../packet/fragment.ts'
import { type Offload, segmentSizeOf } from '../datapath.ts'

/** VIRTIO_NET_HDR_GSO_UDP of linux/virtio_net.h: to be cut into fragments of IP. */
const toFragments = 3

/** The offload of a datagram whose fragments had up to `size` bytes of IP. */
export function offloadOfDatagram(packet: Uint8Array, size: number): Offload {
  const headers = ipLength(packet, 1) - 1
  const each = Math.max(1, size - headers)
  return Uint8Array.of(0, toFragments, 0, 0, each, each >>> 8, 0, 0, 0, 0)
}

/** That size again; 0 for a packet that came whole. */
export function fragmentSizeOf(packet: Uint8Array, offload: Offload | undefined): number {
  return offload?.[1] === toFragments ? ipLength(packet, segmentSizeOf(offload)) : 0
}
