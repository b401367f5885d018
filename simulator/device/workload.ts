/** The workload behind a bridge port: a cloud's machine, or a container. */
import type { Cidr } from '../../packet/address.ts'
import type { Words6 } from '../../packet/address6.ts'

export interface VirtualMachine {
  /** Of the port's first station; 0 and none without one. */
  readonly mac: number
  readonly addresses: readonly number[]
  /** By MAC address. Undefined without port security. */
  readonly sources: ReadonlyMap<number, Sources> | undefined
}

/** A container, as far as source validation needs it. */
export interface VirtualContainer {
  /** Whether it is in a security group: then it may use no addresses but `sources`. */
  readonly isMember: boolean
  /** Its own and its allowed addresses. */
  readonly sources: Sources
  /** The same for each of its own and allowed MAC addresses. */
  readonly byMac: ReadonlyMap<number, Sources>
  /** The subnets of its endpoint. */
  readonly subnets: Sources
  /** The addresses of all members of security groups, as text, and how many members have each. */
  readonly memberAddresses: ReadonlyMap<string, number>
}

/** The addresses that may be used with one MAC address. */
export interface Sources {
  readonly ipv4: Cidr[]
  readonly ipv6: { readonly words: Words6; readonly prefixLength: number }[]
}
