/**
 * The 32-bit `tunnelSrc` of a flow key. An IPv4 address is stored unchanged. An IPv6 address is hashed so
 * that addresses that differ in only one word, such as those of the hosts of one network, never collide.
 */
import { type Words6, wordsOf6 } from './address6.ts'

/** An address of the underlay: an IPv4 address as a number, an IPv6 address as a bigint. */
export type UnderlayAddress = number | bigint

/** An odd factor, so that the multiplication is invertible. */
export const mixFactor = 0x9e37_79b1

/** Returns the `tunnelSrc` of packets from an address. */
export function tunnelSourceOf(address: UnderlayAddress): number {
  return typeof address === 'number' ? address : mixWords(wordsOf6(address))
}

/** Returns the `tunnelSrc` of an IPv6 address that is given as words. */
export function mixWords(words: Words6): number {
  let mixed = 0
  for (const word of words) mixed = Math.imul(mixed, mixFactor) ^ word
  return mixed >>> 0
}
