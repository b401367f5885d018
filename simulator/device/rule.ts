/** The checks and NAT actions of compiled rules. */

import type { Words6 } from '../../packet/address6.ts'
import type { Range } from '../../packet/guard.ts'
import type { PrefixTranslation } from '../../packet/prefix-translation.ts'
import type { Condition, RuleAction } from '../../topology/model.ts'
import type { AnyAddress } from '../table/tag.ts'

/** A match on one field. All checks have the same shape, which keeps property access monomorphic. */
export interface Check {
  readonly kind: CheckKind
  readonly not: boolean
  /** The operands, depending on the kind: a number, an address and prefix length, or a MAC address and mask. */
  readonly a: number
  readonly b: number
  readonly c: number
  readonly d: number
  /** The address of an IPv6 subnet. Its prefix length is in `b`. */
  readonly words: Words6 | undefined
  /** The id of the object that the check refers to, if any. */
  readonly id: string
  readonly ids: readonly string[]
  /** The ranges of a check on ports. */
  readonly ranges: readonly { readonly first: number; readonly last: number }[]
  /** The subnets of a check that was merged from several rules (chain/subnet-sets.ts). */
  readonly subnets: SubnetSet | undefined
  /** Returns the DNS name of a group of resolved addresses, if a `dnsNames` check has that name. */
  readonly nameOf: ((group: string) => string | undefined) | undefined
}

/** The subnets of one family, their union and the other addresses. */
export type FamilySubnets = Readonly<Record<'named' | 'inside' | 'outside', readonly Range[]>>

/** A set of subnets. */
export type SubnetSet = Readonly<Record<'ipv4' | 'ipv6', FamilySubnets>>

/** The field that a check matches. */
export type CheckKind = Exclude<keyof Condition, 'invert' | 'fragments'>

/** Returns whether a check depends on the TLS server name. */
export function readsServerName({ kind, a }: Check): boolean {
  return kind === 'serverName' || (kind === 'dnsNames' && a === 1)
}

/** The operand of a `vlan` check that matches untagged frames. */
export const noVlan = -1

/** A compiled NAT action. */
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
 * The address and port range of a NAT rule. If `firstPort` is 0, the port is preserved. IPv6 addresses are
 * offsets from `base`.
 */
export interface NatTarget {
  readonly base: bigint | undefined
  readonly firstAddress: number
  readonly lastAddress: number
  readonly firstPort: number
  readonly lastPort: number
}

/** The kinds of dynamic NAT. */
export type FragmentKind = 'snat' | 'dnat' | 'reverseSnat' | 'reverseDnat'

/** Returns the kind of dynamic NAT under which an action tracks fragments, or undefined for other actions. */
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

/** Servers trust source ports below this limit, so SNAT never moves a port across it. */
export const lowPorts = 1024
