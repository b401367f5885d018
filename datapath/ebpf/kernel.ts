/** Kernel ABI constants, the shared register roles and the stack layout of the datapath programs. */
import { type Assembler, r1, r2, r6, r7 } from './assembler.ts'

/** Points to the packet's struct __sk_buff in every function of every program. */
export const skb = r6

/** Points to the current action slot while the actions of a flow run. */
export const action = r7

/** Field offsets of struct __sk_buff (linux/bpf.h). */
export const context = {
  len: 0,
  packetType: 4,
  mark: 8,
  protocol: 16,
  vlanPresent: 20,
  vlanTci: 24,
  vlanProto: 28,
  ifindex: 40,
  tcIndex: 44,
  /** The scratch words `cb`: the sensor's result, and the interfaces of the last output and of the copies before it. */
  undelivered: 48,
  output: 52,
  copies: [56, 60, 64],
  data: 76,
  dataEnd: 80,
  gsoSegments: 164,
  /** The payload size of each segment of a GSO packet, `gsoByFragments`, or 0 for other packets. */
  gsoSize: 176,
} as const

/** GSO_BY_FRAGS (linux/skbuff.h): the segments differ in size. Only SCTP uses it. */
export const gsoByFragments = 0xffff
/** The length of SCTP's common header, which each segment repeats. */
export const sctpHeaderLength = 12

/** Helper numbers from enum bpf_func_id (linux/bpf.h). */
export const helper = {
  mapLookup: 1,
  mapUpdate: 2,
  mapDelete: 3,
  ktime: 5,
  cpu: 8,
  storeBytes: 9,
  l3CsumReplace: 10,
  l4CsumReplace: 11,
  cloneRedirect: 13,
  vlanPush: 18,
  vlanPop: 19,
  getTunnelKey: 20,
  setTunnelKey: 21,
  redirect: 23,
  loadBytes: 26,
  csumDiff: 28,
  changeType: 32,
  changeTail: 38,
  pullData: 39,
  changeHead: 43,
  mapPush: 87,
  jiffies: 118,
  redirectNeighbor: 152,
  redirectPeer: 155,
} as const

/** BPF_F_RECOMPUTE_CSUM, BPF_F_PSEUDO_HDR and BPF_F_MARK_MANGLED_0 (linux/bpf.h). */
export const checksumFlags = { recompute: 0x1, pseudoHeader: 0x10, zeroMeansNone: 0x20 } as const

/**
 * BPF_F_TUNINFO_IPV6 and BPF_F_ZERO_CSUM_TX (linux/bpf.h). Over IPv4 the outer UDP checksum is omitted, because
 * the inner checksums cover the data. IPv6 has no header checksum, so it needs it.
 */
export const tunnelFlags = { ipv6: 0x1, zeroChecksum: 0x2 } as const

/** Field offsets of struct bpf_tunnel_key. Kernels before 6.0 lack `local` and accept only the second size. */
export const tunnelKey = {
  id: 0,
  remote: 4,
  ttl: 21,
  local: 28,
  sizes: [44, 28],
  defaultTtl: 64,
} as const

/** TC_ACT_SHOT (linux/pkt_cls.h): the tc verdict that drops the packet. */
export const shot = 2

/** PACKET_HOST (linux/if_packet.h). */
export const packetHost = 0

/** The 802.1Q EtherType as a little-endian load returns it, without a byte swap. */
export const wireVlan = 0x0081
/** The ARP EtherType, not byte-swapped. */
export const wireArp = 0x0608
/** The IPv4 EtherType, not byte-swapped. */
export const wireIpv4 = 0x0008
/** The IPv6 EtherType, not byte-swapped. */
export const wireIpv6 = 0xdd86

/** Offsets of the stack variables from the frame pointer. */
export const stack = {
  /** The flow key: 20 words. */
  key: -80,
  /** The lookup key for the `flows` map: 20 masked words and the mask id. */
  maskedKey: -168,
  scratch: -176,
  /**
   * The type and the current offsets of the packet's headers. No field is 8-byte aligned. The verifier tracks
   * constants in aligned slots, and would check all actions again for each value.
   */
  headers: { at: -208, kind: -204, l3: -196, l4: -188, proto: -180 },
  /** 1 after the headers have been pulled into the linear part of the packet. */
  pulled: -216,
  /** After the parser, the same slot has the time in nanoseconds, which is at most one tick old. */
  now: -216,
  /** Holds a struct bpf_tunnel_key, or the 32-byte upcall header. */
  block: -264,
  /** The second half of `block`. It keeps its value from one action to the next. */
  natRange: -240,
  /** Copies of `tunnelId` and `tunnelSrc` for the upcall header, unaligned like `headers`. */
  tunnel: { id: -268, src: -276 },
  /** The recirculation state from the previous pass. See recirculate.ts. */
  recircState: -284,
} as const

/** The value of `headers.kind` for a packet that is not IPv4, ARP or IPv6. */
export const kindNone = 1

/** Increments a counter in the `table` map. Clobbers r1 and r2. */
export function count(a: Assembler, counter: number): void {
  a.mapValue(r1, 'table', counter)
  a.mov(r2, 1)
  a.atomicAdd(r1, 0, r2)
}

/** Returns the stack offset of a word of the flow key. */
export function keyWordAt(index: number): number {
  return stack.key + 4 * index
}
