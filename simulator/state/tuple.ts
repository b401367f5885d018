/** Helpers for connection tuples. */
import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import { type FlowKey, word } from '../../packet/flow-key.ts'
import type { AddressBook } from './address-book.ts'

/** The ICMP echo types. */
export const echo4 = { request: 8, reply: 0 } as const
/** The ICMPv6 echo types. */
export const echo6 = { request: 128, reply: 129 } as const

/** Returns whether the protocol is ICMP or ICMPv6. */
export function isIcmpProtocol(protocol: number): boolean {
  return protocol === protoIcmp || protocol === protoIcmpv6
}

/** Returns whether dynamic NAT supports the protocol. */
export function isTranslatedProtocol(protocol: number): boolean {
  return protocol === protoTcp || protocol === protoUdp || isIcmpProtocol(protocol)
}

/** Returns the address book number of an IPv6 address in a flow key. */
export function numberAt(book: AddressBook, key: FlowKey, at: 10 | 14): number {
  return book.numberOf(word(key, at), word(key, at + 1), word(key, at + 2), word(key, at + 3))
}

/** Swaps the source and destination ports. The result is signed, as in tuples. */
export function swapPorts(ports: number): number {
  return (ports >>> 16) | (ports << 16)
}

/** Returns the ports of an echo whose identifier is ignored. The request type serves as the server's port. */
export function echoPorts(isRequest: boolean): number {
  return isRequest ? echo4.request : echo4.request << 16
}
