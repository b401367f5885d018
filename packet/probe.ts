/** The probe of a health check: a TCP SYN from a router to a server. */
import { buildFrame } from './build.ts'
import { encode } from './bytes.ts'
import type { Addresses } from './checksum.ts'
import { etherTypeIpv4, etherTypeIpv6, protoTcp } from './extract.ts'
import { ipv4 } from './ipv4.ts'
import { ipv6 } from './ipv6.ts'
import { tcp, tcpSyn } from './tcp.ts'

/** The addresses, ports and sequence number of a probe. */
export interface Syn {
  readonly srcMac: number
  readonly dstMac: number
  readonly addresses: Addresses
  readonly srcPort: number
  readonly dstPort: number
  readonly sequence: number
}

/** Builds the frame of a probe. */
export function buildSyn({ srcMac, dstMac, addresses, ...ports }: Syn): Uint8Array {
  const segment = {
    ...ports,
    acknowledgment: 0,
    flags: tcpSyn,
    window: 1024,
    urgent: 0,
    options: nothing,
    payload: nothing,
  }
  const payload = encode(tcp(addresses), segment)
  const link = { src: srcMac, dst: dstMac, vlan: undefined }
  const { src, dst } = addresses
  if (typeof src !== 'number' || typeof dst !== 'number') {
    const header = { trafficClass: 0, flowLabel: 0, nextHeader: protoTcp, hopLimit: 64 }
    return buildFrame({ ...link, etherType: etherTypeIpv6 }, ipv6, {
      ...header,
      src: BigInt(src),
      dst: BigInt(dst),
      payload,
    })
  }
  const packet = {
    tos: 0,
    id: 0,
    dontFragment: true,
    moreFragments: false,
    fragmentOffset: 0,
    ttl: 64,
    proto: protoTcp,
    options: nothing,
    src,
    dst,
    payload,
  }
  return buildFrame({ ...link, etherType: etherTypeIpv4 }, ipv4, packet)
}

const nothing = new Uint8Array(0)
