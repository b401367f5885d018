/** Reconciliation of the datapath's vports with this host's bindings. Failures are retried. */
import { type Datapath, DatapathError, type Vport } from '../datapath/datapath.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import type { Tag } from '../simulator/table/tag.ts'
import type { Sharing } from './sharing.ts'

interface Plug {
  readonly interfaceName: string
  /** 0 while the interface does not exist. */
  vport: number
  /** The reason why there is no vport. */
  problem: string | undefined
  /** The vport that the datapath lost last. */
  lost?: number
}

/** The state of a local binding. `vport` is undefined while its interface does not exist. */
export interface PortStatus {
  readonly port: string
  readonly interface: string
  readonly vport: number | undefined
  /** The reason why there is no vport. */
  readonly problem: string | undefined
}

/** The vports of this host's bindings. */
export class Vports {
  /** Receives the id of each port that has got or lost its vport. */
  onChange: ((id: string) => void) | undefined
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  readonly #sharing: Pick<Sharing, 'putActive'>
  readonly #plugs = new Map<string, Plug>()
  readonly #onRepair: ((what: string) => void) | undefined
  /** The plugs without a vport. */
  readonly #pending = new Map<string, Plug>()
  /** The datapath's vports at the last check. */
  #checked: readonly Vport[] | undefined

  constructor(
    datapath: Datapath,
    topology: VirtualTopology,
    sharing: Pick<Sharing, 'putActive'>,
    onRepair?: (what: string) => void,
  ) {
    this.#onRepair = onRepair
    this.#datapath = datapath
    this.#topology = topology
    this.#sharing = sharing
  }

  get size(): number {
    return this.#plugs.size
  }

  get pending(): number {
    return this.#pending.size
  }

  /** Applies changed bindings. Returns the tags to invalidate. */
  change(ports: readonly string[]): Tag[] {
    const tags: Tag[] = []
    // Removals come first, because an interface may move from one port to another.
    for (const id of ports) {
      const plug = this.#plugs.get(id)
      const wanted = this.#topology.bindings.get(id)?.interface
      if (plug === undefined || plug.interfaceName === wanted) continue
      this.#unplug(id, plug, tags)
      this.#plugs.delete(id)
    }
    for (const id of ports) {
      const wanted = this.#topology.bindings.get(id)?.interface
      if (wanted === undefined || this.#plugs.has(id)) continue
      const plug = { interfaceName: wanted, vport: 0, problem: undefined }
      this.#plugs.set(id, plug)
      this.#pending.set(id, plug)
      this.#plug(id, plug, tags)
    }
    return tags
  }

  /** Retries the bindings whose interface did not exist. */
  retry(): Tag[] {
    const tags: Tag[] = []
    for (const [id, plug] of this.#pending) this.#plug(id, plug, tags)
    return tags
  }

  /** Publishes the active state of all ports. */
  shareAll(): void {
    for (const [id, { vport }] of this.#plugs) this.#sharing.putActive(id, vport !== 0)
  }

  /** Detects vports whose interface was removed. `beforeLoss` receives their ports while they still have them. */
  check(beforeLoss: (ports: readonly string[]) => void): Tag[] {
    const ports = this.#datapath.ports()
    if (ports === this.#checked) return []
    this.#checked = ports
    const present = new Set(ports.map(({ number }) => number))
    const lost = [...this.#plugs].filter(([, { vport }]) => vport !== 0 && !present.has(vport))
    beforeLoss(lost.map(([id]) => id))
    const tags: Tag[] = []
    for (const [id, plug] of lost) this.#lose(id, plug, tags)
    return tags
  }

  /** Returns the vports that have no binding and are not in `others`. */
  unknown(others: ReadonlySet<number>): readonly Vport[] {
    const known = new Set([...this.#plugs.values()].map(({ vport }) => vport))
    return this.#datapath.ports().filter(({ number }) => !known.has(number) && !others.has(number))
  }

  status(): PortStatus[] {
    return [...this.#plugs].map(([port, { interfaceName, vport, problem }]) => ({
      port,
      interface: interfaceName,
      vport: vport === 0 ? undefined : vport,
      problem,
    }))
  }

  #plug(id: string, plug: Plug, tags: Tag[]): void {
    try {
      plug.vport = this.#datapath.addPort(plug.interfaceName).number
    } catch (error) {
      // The interface does not exist yet, or the kernel rejected it. `retry` tries again.
      if (!(error instanceof DatapathError)) throw error
      plug.problem = `${error.code}: ${error.message}`
      return
    }
    // A new interface with the same name has a new vport in the eBPF datapath, and its creator reports it.
    if (plug.vport === plug.lost && this.#datapath.kind === 'ebpf')
      this.#onRepair?.(`${plug.interfaceName}: eBPF program attached again`)
    plug.problem = undefined
    this.#pending.delete(id)
    tags.push(...this.#topology.setVport(id, plug.vport))
    this.#sharing.putActive(id, true)
    this.onChange?.(id)
  }

  #unplug(id: string, plug: Plug, tags: Tag[]): void {
    if (plug.vport === 0) {
      this.#pending.delete(id)
      return
    }
    tags.push(...this.#topology.setVport(id, 0))
    this.#sharing.putActive(id, false)
    this.onChange?.(id)
    this.#datapath.removePort(plug.vport)
  }

  #lose(id: string, plug: Plug, tags: Tag[]): void {
    tags.push(...this.#topology.setVport(id, 0))
    this.#sharing.putActive(id, false)
    this.onChange?.(id)
    plug.lost = plug.vport
    plug.vport = 0
    plug.problem = 'the interface was removed'
    this.#pending.set(id, plug)
  }
}
