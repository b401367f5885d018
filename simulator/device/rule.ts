/** What a rule asks and does, beside the devices that it names. */
import type { Words6 } from '../../packet/address6.ts'
import type { PrefixTranslation } from '../../packet/prefix-translation.ts'
import type { Condition, RuleAction } from '../../topology/model.ts'
import type { AnyAddress } from '../table/tag.ts'

/** One field's demand. All have one shape, so that reading them is fast. */
export interface Check {
  readonly kind: CheckKind
  readonly not: boolean
  /** Numbers by kind: an address and prefix length, a range, a MAC address and mask in words. */
  readonly a: number
  readonly b: number
  readonly c: number
  readonly d: number
  /** An IPv6 network's address; its length is in `b`. */
  readonly words: Words6 | undefined
  /** An id, where the kind names an object. */
  readonly id: string
  readonly ids: readonly string[]
}

export type CheckKind = Exclude<keyof Condition, 'invert' | 'fragments'>

export const noVlan = -1

export type NatAction =
  | {
      readonly kind: 'staticSnat' | 'staticDnat'
      readonly address: AnyAddress
      readonly verdict: Verdict
    }
  | {
      readonly kind: 'snat' | 'dnat' | 'masquerade'
      readonly targets: readonly NatTarget[]
      readonly verdict: Verdict
    }
  | {
      readonly kind: 'prefixSnat' | 'prefixDnat'
      readonly prefix: PrefixTranslation
      readonly verdict: Verdict
    }
  | { readonly kind: 'reverseSnat' | 'reverseDnat'; readonly verdict: Verdict }

type Verdict = 'accept' | 'continue' | 'return'

/**
 * Addresses and ports to translate to; `firstPort` 0 keeps the port. Addresses of IPv6 are counted
 * from `base` on.
 */
export interface NatTarget {
  readonly base: bigint | undefined
  readonly firstAddress: number
  readonly lastAddress: number
  readonly firstPort: number
  readonly lastPort: number
}

/** The rules that give connections addresses, and those that give them back. */
export type FragmentKind = 'snat' | 'dnat' | 'reverseSnat' | 'reverseDnat'

/** The kind of an action that later fragments follow the first one in; undefined of all others. */
export function fragmentKindOf(kind: RuleAction['kind']): FragmentKind | undefined {
  switch (kind) {
    case 'masquerade':
      return 'snat'
    case 'snat':
    case 'dnat':
    case 'reverseSnat':
    case 'reverseDnat':
      return kind
    default:
      return undefined
  }
}

/** Servers trust source ports below this one, so source NAT keeps a port on its side of it. */
export const lowPorts = 1024
