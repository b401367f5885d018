/** The types that describe tunnels and remote ports. */
import type { Action } from '../../packet/action.ts'
import type { UnderlayAddress } from '../../packet/tunnel-source.ts'
import type { Binding, TunnelZone, VtepPort } from '../../topology/model.ts'

/** A required tunnel interface. It serves all zones with the same encapsulation and UDP port. */
export interface TunnelNeed {
  readonly kind: TunnelZone['encapsulation']
  /** The UDP port, if it differs from the IANA default. */
  readonly port?: number
}

/** The tunnel path to another host. */
export interface TunnelPath {
  readonly host: string
  readonly src: UnderlayAddress
  readonly dst: UnderlayAddress
  /** The largest inner IP packet, or 0 if there is no known limit. */
  readonly mtu: number
  /** Present if WireGuard encrypts the tunnel: the limit of its interfaces, or 0 if that is unknown. */
  readonly encryptedMtu?: number
  /** The action that outputs to the tunnel's vport. */
  readonly output: Action
}

/** The location of a port on another host. */
export interface RemotePort {
  readonly host: string
  readonly key: number
  /** Whether the store lists the host's agent as running. */
  readonly isAlive: boolean
  /** False if the host has withdrawn the port's interface. */
  readonly isPlugged: boolean
  /** Undefined while there is no tunnel to the host. */
  readonly path: TunnelPath | undefined
  /** True if there is no tunnel because only one of the two hosts encrypts. */
  readonly lacksKey?: boolean
  /** The tunnel headers for this port, and for a flood to all of the host's ports on its bridge. */
  readonly tunnel: Action | undefined
  readonly flood: Action | undefined
}

/** The receiving end of a tunnel. */
export interface TunnelEnd {
  readonly name: string
  /** The accepted hosts by `tunnelSrc`. */
  readonly hosts: ReadonlyMap<number, string>
}

/** The tunnel from this host to the VTEP behind a port (simulator/tunnel/vtep.ts). */
export interface VtepEnd {
  /** The VTEP's address, for traces. */
  readonly address: string
  readonly vni: number
  /** Whether this host floods to the VTEP and routes for it. */
  readonly isProxy: boolean
  /** Whether the VTEP replicates its floods to all hosts. */
  readonly replicates: boolean
  readonly tunnel: Action
  /** The action that outputs to the tunnel's vport. */
  readonly output: Extract<Action, { kind: 'output' }>
}

/** The host and the tunnel key of a port. */
export type Place = Pick<Binding, 'host' | 'tunnelKey'>

/** Returns the location of a port. Other hosts treat a VTEP port as bound on its proxy. */
export function placeOf(port: Binding | VtepPort | undefined): Place | undefined {
  if (port === undefined || 'host' in port) return port
  return port.tunnel && { host: port.tunnel.proxy, tunnelKey: port.tunnelKey }
}
