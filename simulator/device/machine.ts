/** A cloud's machine behind a bridge port. */
import type { Cidr } from '../../packet/address.ts'
import type { Words6 } from '../../packet/address6.ts'

export interface VirtualMachine {
  /** Of the port's first station; 0 and none without one. */
  readonly mac: number
  readonly addresses: readonly number[]
  /** By MAC address. Undefined without port security. */
  readonly sources: ReadonlyMap<number, Sources> | undefined
}

/** The addresses that may be used with one MAC address. */
export interface Sources {
  readonly ipv4: Cidr[]
  readonly ipv6: { readonly words: Words6; readonly prefixLength: number }[]
}
