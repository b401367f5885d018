/** Other hosts and their ports, as packets get there. */
import type { Action } from '../../packet/action.ts'
import type { UnderlayAddress } from '../../packet/tunnel-source.ts'
import type { Binding, TunnelZone, VtepPort } from '../../topology/model.ts'

/** A tunnel interface that zones need: one serves all zones of its kind and port. */
export interface TunnelNeed {
  readonly kind: TunnelZone['encapsulation']
  /** UDP port where it is not IANA's. */
  readonly port?: number
}

/** The way to another host. */
export interface Way {
  readonly host: string
  readonly src: UnderlayAddress
  readonly dst: UnderlayAddress
  /** The largest IP packet that it takes; 0 when all that come by it may be cut on the way. */
  readonly mtu: number
  /** Out of the tunnel's vport. */
  readonly output: Action
}

/** Where packets for a port of another host go. */
export interface RemotePort {
  readonly host: string
  readonly key: number
  /** Whether the host's agent runs, as far as the store knows. */
  readonly isAlive: boolean
  /** False when its host has taken back that it has the port's interface. */
  readonly isPlugged: boolean
  /** Undefined while no tunnel leads there. */
  readonly way: Way | undefined
  /** Header of packets for this port, and of floods to all of the host's ports on its bridge. */
  readonly tunnel: Action | undefined
  readonly flood: Action | undefined
}

/** What comes out of a tunnel's vport. */
export interface TunnelEnd {
  readonly name: string
  /** Hosts by what `tunnelSrc` says. */
  readonly hosts: ReadonlyMap<number, string>
}

/** The tunnel from this host to the hardware switch behind a port (simulator/vtep.ts). */
export interface VtepEnd {
  /** The switch's, for stories. */
  readonly address: string
  readonly vni: number
  /** Whether this host floods to the switch, and routes for it. */
  readonly isProxy: boolean
  /** Whether the switch sends its floods to each host. */
  readonly replicates: boolean
  readonly tunnel: Action
  /** Out of the tunnel's vport. */
  readonly output: Extract<Action, { kind: 'output' }>
}

/** Which host has a port, and by which key tunnels name it. */
export type Place = Pick<Binding, 'host' | 'tunnelKey'>

/** To other hosts the port of a switch is one that is bound at its proxy. */
export function placeOf(port: Binding | VtepPort | undefined): Place | undefined {
  if (port === undefined || 'host' in port) return port
  return port.tunnel && { host: port.tunnel.proxy, tunnelKey: port.tunnelKey }
}
