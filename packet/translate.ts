/** The reference implementation of the rewrite that `ct` performs with `nat`. */
import type { Action } from './action.ts'
import { addressOf6, type Words6 } from './address6.ts'
import { applyActions } from './apply.ts'
import type { ConnectionTuple } from './connection.ts'
import { word } from './flow-key.ts'
import { readIcmpQuote, writeIcmpQuote } from './icmp-quote.ts'
import { readIcmpv6Quote, writeIcmpv6Quote } from './icmpv6-quote.ts'

/**
 * Rewrites a frame whose connection tuple (see `connectionOf`) is `from` to the tuple `to`. An ICMP error
 * keeps its outer address if the connection's address does not change.
 */
export function translateFrame(
  frame: Uint8Array,
  isIpv6: boolean,
  from: ConnectionTuple,
  to: ConnectionTuple,
): Uint8Array {
  const actions = [...actionsFor(isIpv6, from, to), { kind: 'output', port: 0 } as const]
  const moved = applyActions(frame, actions)[0]?.frame ?? frame
  const ports = ((to.ports >>> 16) | (to.ports << 16)) >>> 0
  if (isIpv6) {
    const quote = readIcmpv6Quote(moved)
    const reversed = { src: words6(to.dst), dst: words6(to.src), ports }
    return quote === undefined ? moved : writeIcmpv6Quote(moved, { ...quote, ...reversed })
  }
  const quote = readIcmpQuote(moved)
  const turned = { src: word(to.dst, 0), dst: word(to.src, 0), ports }
  return quote === undefined ? moved : writeIcmpQuote(moved, { ...quote, ...turned })
}

/** Returns the set actions that change a TCP or UDP packet from one tuple to another. */
export function actionsFor(
  isIpv6: boolean,
  from: ConnectionTuple,
  to: ConnectionTuple,
): readonly Action[] {
  const actions: Action[] = []
  if (!isSameAddress(from.src, to.src))
    actions.push(
      isIpv6
        ? { kind: 'setIpv6Src', address: addressOf6(words6(to.src)) }
        : { kind: 'setIpSrc', address: word(to.src, 0) },
    )
  if (!isSameAddress(from.dst, to.dst))
    actions.push(
      isIpv6
        ? { kind: 'setIpv6Dst', address: addressOf6(words6(to.dst)) }
        : { kind: 'setIpDst', address: word(to.dst, 0) },
    )
  const differences = from.ports ^ to.ports
  if ((differences & 0xffff) !== 0) actions.push({ kind: 'setTpSrc', port: to.ports & 0xffff })
  if (differences >>> 16 !== 0) actions.push({ kind: 'setTpDst', port: to.ports >>> 16 })
  return actions
}

/** Compares two addresses in the four-word form of a flow key. */
export function isSameAddress(first: Uint32Array, second: Uint32Array): boolean {
  return first.every((value, at) => value === second[at])
}

function words6(address: Uint32Array): Words6 {
  return [word(address, 0), word(address, 1), word(address, 2), word(address, 3)]
}
