/** Reconciliation of tunnel interfaces with this host's tunnel zones. Failures are retried. */

import { type Datapath, DatapathError } from '../datapath/datapath.ts'
import type { UnderlayAddress } from '../packet/tunnel-source.ts'
import type { Problem } from '../problems/index.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import type { TunnelNeed } from '../simulator/device/remote.ts'
import type { Tag } from '../simulator/table/tag.ts'

/** The batch size of path MTU queries. */
export const limits = {
  /** The number of hosts whose path MTU is read per check. */
  pathsPerCheck: 32,
} as const

/** Creates and removes tunnel interfaces. Its errors have a `code` and include a remedy. */
export interface TunnelDevices {
  /** Creates the interface, or reuses an existing one. */
  ensure(name: string, need: TunnelNeed): void
  /** Removes the interface if it exists. */
  remove(name: string): void
  /** Lists the tunnel interfaces, including those of the previous agent. */
  list(): readonly string[]
  /** Returns the underlay path MTU to an address, or 0 if it is unknown. */
  pathMtu(address: UnderlayAddress): number
}

/** The state of a tunnel. `vport` is undefined while its interface cannot be created. */
export interface TunnelStatus {
  readonly interface: string
  readonly vport: number | undefined
  readonly problem: string | undefined
}

interface Made {
  vport: number
  problem: string | undefined
}

/** The tunnel interfaces of this host. */
export class Tunnels {
  /** Called when `vports` has changed. */
  onChange: (() => void) | undefined
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  readonly #devices: TunnelDevices
  readonly #made = new Map<string, Made>()
  /** The index of the next host whose path MTU is read. */
  #nextPath = 0
  readonly #onRepair: ((what: string) => void) | undefined

  constructor(
    datapath: Datapath,
    topology: VirtualTopology,
    devices: TunnelDevices,
    onRepair?: (what: string) => void,
  ) {
    this.#onRepair = onRepair
    this.#datapath = datapath
    this.#topology = topology
    this.#devices = devices
  }

  /** The vports of all tunnels. */
  get vports(): ReadonlySet<number> {
    return new Set([...this.#made.values()].map(({ vport }) => vport))
  }

  /** Creates the missing tunnels and removes the unneeded ones. Returns the tags to invalidate. */
  sync(): Tag[] {
    const { needs } = this.#topology.peers
    const tags: Tag[] = []
    for (const [name, made] of this.#made) if (!needs.has(name)) this.#remove(name, made)
    for (const [name, need] of needs) {
      const made = this.#made.get(name) ?? { vport: 0, problem: undefined }
      this.#made.set(name, made)
      if (made.vport === 0) this.#make(name, need, made, tags)
    }
    return tags
  }

  /** Recreates tunnels whose interface was removed. */
  check(): Tag[] {
    if (this.#made.size === 0) return []
    const tags: Tag[] = []
    const present = new Set(this.#datapath.ports().map(({ number }) => number))
    for (const [name, made] of this.#made) {
      if (made.vport === 0 || present.has(made.vport)) continue
      made.vport = 0
      made.problem = 'the interface was removed'
      tags.push(...this.#topology.setTunnel(name, 0))
    }
    return [...tags, ...this.sync(), ...this.#measurePaths()]
  }

  /** Reads the kernel's path MTU for IPv6 underlays, where routers do not fragment. */
  #measurePaths(): Tag[] {
    const ways = [...this.#topology.peers.tunnelPaths.values()].filter(
      ({ dst }) => typeof dst === 'bigint',
    )
    const tags: Tag[] = []
    for (let left = Math.min(ways.length, limits.pathsPerCheck); left > 0; left--) {
      const way = ways[this.#nextPath++ % ways.length]
      if (way === undefined) continue
      tags.push(...this.#topology.setPathMtu(way.host, this.#devices.pathMtu(way.dst)))
    }
    return tags
  }

  /** Removes the previous agent's tunnel interfaces that no zone needs. */
  removeUnknown(): number {
    const unneeded = this.#devices.list().filter((name) => !this.#made.has(name))
    for (const name of unneeded) this.#devices.remove(name)
    return unneeded.length
  }

  problems(): readonly Problem[] {
    return [...this.#made].flatMap(([name, { problem: reason }]): Problem | [] =>
      reason === undefined
        ? []
        : {
            code: 'tunnel-interface-failed',
            name,
            reason,
            ...(reason.endsWith(portConflict) && { isPortTaken: true }),
          },
    )
  }

  status(): TunnelStatus[] {
    return [...this.#made].map(([name, { vport, problem }]) => ({
      interface: name,
      vport: vport === 0 ? undefined : vport,
      problem,
    }))
  }

  #make(name: string, need: TunnelNeed, made: Made, tags: Tag[]): void {
    try {
      this.#devices.ensure(name, need)
      made.vport = this.#datapath.addPort(name).number
    } catch (error) {
      if (!(error instanceof DatapathError) && !isCoded(error)) throw error
      const isPortTaken =
        error.code === 'EADDRINUSE' || /address already in use|EADDRINUSE/i.test(error.message)
      made.problem = `${error.code}: ${error.message}${isPortTaken ? portConflict : ''}`
      return
    }
    if (made.problem !== undefined) this.#onRepair?.(`tunnel interface ${name} restored`)
    made.problem = undefined
    tags.push(...this.#topology.setTunnel(name, made.vport))
    this.onChange?.()
  }

  #remove(name: string, { vport }: Made): void {
    this.#made.delete(name)
    this.onChange?.()
    if (vport !== 0) this.#datapath.removePort(vport)
    this.#devices.remove(name)
  }
}

const portConflict =
  '; another overlay, such as Swarm, Flannel, Calico or Cilium, uses its UDP port'

function isCoded(error: unknown): error is Error & { readonly code: string } {
  return error instanceof Error && typeof Reflect.get(error, 'code') === 'string'
}

/** The implementation for datapaths that need no tunnel interfaces. */
export const noDevices: TunnelDevices = {
  ensure() {},
  remove() {},
  list: () => [],
  pathMtu: () => 0,
}
