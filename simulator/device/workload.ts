/** The workload behind a bridge port: a VM or a container. */
import type { Cidr } from '../../packet/address.ts'
import type { Words6 } from '../../packet/address6.ts'
import type { AnyAddress } from '../table/tag.ts'

/** An OpenStack VM. */
export interface VirtualMachine {
  /** The MAC and IP addresses of the port's first static entry, or 0 and none. */
  readonly mac: number
  readonly addresses: readonly number[]
  /** The allowed sources by MAC address. Undefined if port security is disabled. */
  readonly sources: ReadonlyMap<number, Sources> | undefined
}

/** The data that source validation needs about a container. */
export interface VirtualContainer {
  /** The ids of its ports on other networks. */
  readonly siblings: readonly string[]
  /** Whether it is in a security group or has a network policy. A member may use only `sources`. */
  readonly isMember: boolean
  /** Its assigned and its allowed addresses. */
  readonly sources: Sources
  /** The same addresses, keyed by each assigned or allowed MAC address. */
  readonly byMac: ReadonlyMap<number, Sources>
  /** The subnets of its endpoint. */
  readonly subnets: Sources
  /** The addresses of all security group members as text, with the number of members that have each. */
  readonly memberAddresses: ReadonlyMap<string, number>
}

/** A container that its host's DNS proxy serves. */
export interface DnsClient {
  readonly mac: number
  readonly address: number | undefined
  readonly address6: Words6 | undefined
  /** The id of its gateway, if that is a virtual router. */
  readonly routerPort: string | undefined
}

/** A container's own DNS servers, which the proxy asks through the container's port. */
export interface DnsRelay {
  readonly servers: readonly AnyAddress[]
  /** The key of the container's port, from which its aliases are derived. */
  readonly tunnelKey: number
}

/** The addresses that may be used with one MAC address. */
export interface Sources {
  readonly ipv4: Cidr[]
  readonly ipv6: { readonly words: Words6; readonly prefixLength: number }[]
}
