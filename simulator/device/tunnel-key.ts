/**
 * The format of tunnel keys. A key identifies a port of the receiving host and the processing that remains
 * there, which is called the errand.
 *
 *  bit 23          flood to all of the receiver's ports on the port's bridge
 *  bits 22 and 21  the errand, combined by XOR, because the port's key may use these bits
 *
 * No two ports have keys that differ only in the errand bits. The errand also counts tunnel hops. Each
 * simulation terminates, but a chain on the receiver may start another, so rules could otherwise loop a
 * packet between hosts.
 */
import type { Action } from '../../packet/action.ts'
import { tunnelActions } from '../../topology/tunnel-key.ts'

/** The key bit that requests a flood on the bridge of the identified port. */
export const floodBit = 0x80_0000
/** The key of messages between agents. It identifies no port. */
export const stateKey = 0xff_ffff

/** The kinds of processing that remain for the receiving host. */
export const errands = {
  /** Apply the port's chain and output the packet. */
  deliver: 0,
  /** The same, for a packet that has already crossed a tunnel. */
  again: tunnelActions.again,
  /** Bypass the port's chain, because a rule has redirected the packet. */
  past: tunnelActions.past,
  /** Bypass the port's chain and mirrors, because the packet is a mirrored copy. */
  copy: tunnelActions.copy,
} as const
/** The errands of balanced requests to a pool member. No flood has these bits. */
export const balancedErrands = {
  plain: floodBit | errands.past,
  /** The source must become the router's address. */
  hairpin: floodBit | errands.copy,
} as const
/** The key of a member's replies to the host where their connection has entered. No port has the key 0. */
export const returnKey = floodBit

/** One of `errands`. */
export type Errand = (typeof errands)[keyof typeof errands]

/** Returns a tunnel header with an errand. */
export function withErrand(tunnel: Action, errand: Errand): Action {
  if (errand === errands.deliver || tunnel.kind !== 'setTunnel') return tunnel
  return { ...tunnel, id: tunnel.id ^ errand }
}

/** Decodes a key into its port and errand. Returns undefined if it matches no port. */
export function readKey<T>(
  key: number,
  portOfKey: (key: number) => T | undefined,
): { readonly port: T; readonly errand: Errand } | undefined {
  for (const errand of allErrands) {
    const port = portOfKey((key & ~floodBit) ^ errand)
    if (port !== undefined) return { port, errand }
  }
  return undefined
}

/** Returns the port keys from which a key could have been derived. */
export function keysOf(key: number): readonly number[] {
  return allErrands.map((errand) => key ^ errand)
}

const allErrands: readonly Errand[] = Object.values(errands)
