/** The connection hash that selects among equal-cost routes. */

import { etherTypeIpv6, protoSctp, protoTcp, protoUdp } from '../../packet/extract.ts'
import {
  etherType,
  ipDst,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  portsWord,
  tpPorts,
} from '../../packet/key-fields.ts'
import type { Walk } from './walk.ts'

/** Returns a hash that is equal for all packets of a connection, and for all fragments of a datagram. */
export function hashConnection(walk: Walk): number {
  return etherType(walk.work) === etherTypeIpv6 ? hashIpv6(walk) : hashIpv4(walk)
}

function hashIpv4(walk: Walk): number {
  walk.seeIpSrc(32)
  walk.seeIpDst(32)
  walk.seeProtocol()
  walk.seeFragment()
  const { work } = walk
  const protocol = ipProto(work)
  let ports = 0
  if (
    ipFrag(work) === 0 &&
    (protocol === protoTcp || protocol === protoUdp || protocol === protoSctp)
  ) {
    walk.seeTpSrc()
    walk.seeTpDst()
    ports = tpPorts(work)
  }
  let mixed = Math.imul(ipSrc(work) ^ Math.imul(ipDst(work), 0x85eb_ca6b), 0x9e37_79b1)
  mixed = Math.imul(mixed ^ (mixed >>> 15) ^ ports, 0xc2b2_ae35)
  mixed = Math.imul(mixed ^ (mixed >>> 13) ^ protocol, 0x27d4_eb2f)
  return (mixed ^ (mixed >>> 16)) >>> 0
}

/** Hashes both addresses, and the ports unless the packet is a fragment. */
function hashIpv6(walk: Walk): number {
  walk.seeIpv6Src(128)
  walk.seeIpv6Dst(128)
  walk.seeProtocol()
  walk.seeFragment()
  const { work } = walk
  const protocol = ipProto(work)
  // Non-first fragments have protocol 44, so the protocol is ignored for all fragments.
  const isFragment = ipFrag(work) !== 0
  let mixed = isFragment ? 0 : protocol
  for (let at = ipSrcWord; at < portsWord; at++) mixed = mix(mixed, work[at] ?? 0)
  if (!isFragment && (protocol === protoTcp || protocol === protoUdp || protocol === protoSctp)) {
    walk.seeTpSrc()
    walk.seeTpDst()
    mixed = mix(mixed, tpPorts(work))
  }
  return (mixed ^ (mixed >>> 16)) >>> 0
}

function mix(hash: number, value: number): number {
  const mixed = Math.imul(hash ^ value, 0x9e37_79b1)
  return mixed ^ (mixed >>> 15)
}
