/**
 * Installation of flows before their first packet, so that running workloads do not depend on the agent.
 *
 * The work is divided into tasks: one for each scope (a router with its bridges, or a bridge without a router),
 * one for the external traffic of each local workload, one for each ordered pair in a scope, and one for each resolved
 * address that a workload has used. A task depends on tags as a flow does, so a change repeats only the tasks that it
 * affects.
 */
import { addressAt, addressOf6 } from '../../packet/address6.ts'
import { etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { type FlowKey, word } from '../../packet/flow-key.ts'
import { etherType, ipDstWord } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type {
  VirtualBridge,
  VirtualBridgePort,
  VirtualRouter,
} from '../../simulator/device/device.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import type { Membership } from '../../simulator/table/group-table.ts'
import { linksTag, type Tag } from '../../simulator/table/tag.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import type { FlowInstaller, NewFlow } from '../flow/installer.ts'
import { FlowTable, type Pin } from '../flow/table.ts'
import { FirstPackets } from './first-packets.ts'
import type { Prediction } from './predict.ts'

/** The bounds of preparation. */
export const limits = {
  /** The local and the remote workloads of one scope that are paired. The oldest local ones are chosen. */
  local: 64,
  remote: 128,
  /** The share of the flow limit up to which each rank of tasks runs. See `ranks`. */
  shares: [1, 1 / 2, 7 / 16, 1 / 4, 1],
  /** The share up to which resolved addresses get flows. Their tasks always run, because they remove themselves. */
  resolvedShare: 1 / 4,
  /** The masks of prepared flows. The eBPF datapath has 64. */
  masks: 44,
  /** The number of predictions after which waiting packets are served again. */
  slice: 64,
} as const

const ranks = { scope: 0, external: 1, local: 2, remote: 3, resolved: 4 } as const

interface Task {
  readonly id: number
  readonly rank: number
  /** Returns the tags on which the result depends. */
  run(): readonly Tag[]
}

interface Member {
  readonly isLocal: boolean
  readonly isPaired: boolean
  readonly tasks: Set<Task>
}

interface Scope {
  readonly task: Task
  readonly members: Map<VirtualBridgePort, Member>
  bridges: readonly VirtualBridge[]
}

/** The dependencies of preparation. */
export interface PreparerDependencies {
  readonly topology: VirtualTopology
  readonly flows: FlowInstaller
  /** Gives a remote port a connection limit if there is plenty of room, and returns whether it has one. */
  readonly admits: (sender: Zone) => boolean
}

/** Keeps the prepared flows of this host up to date. */
export class Preparer {
  readonly #dependencies: PreparerDependencies
  readonly #sim = new Simulation()
  readonly #scopes = new Map<VirtualRouter | VirtualBridge, Scope>()
  readonly #tasks: (Task | undefined)[] = []
  readonly #freeIds: number[] = []
  /** The tags of the finished tasks, by task id. */
  readonly #finished = new FlowTable()
  readonly #waiting = limits.shares.map(() => new Set<Task>())
  /** The prepared flows of each mask. */
  readonly #pins = new Map<string, Pin>()
  /** The resolved addresses that have a task. */
  readonly #resolved = new WeakSet<Membership>()
  #predictions = 0
  #lacksLimit = false

  constructor(dependencies: PreparerDependencies) {
    this.#dependencies = dependencies
    this.#sim.admits = (sender) => {
      const hasLimit = dependencies.admits(sender)
      this.#lacksLimit ||= !hasLimit
      return hasLimit
    }
    dependencies.flows.onInvalidate = (tags) => {
      for (const tag of tags) this.#finished.invalidate(tag, this.#repeat)
    }
    dependencies.flows.onForward = (flow) => this.#followResolved(flow)
  }

  /** Whether `step` has something to do. */
  get hasWork(): boolean {
    return this.#dependencies.topology.pluggedBridges.size > 0 || this.#next() !== undefined
  }

  /** Runs the next few tasks. */
  step(): void {
    const { pluggedBridges } = this.#dependencies.topology
    for (const bridge of pluggedBridges) this.#openScope(bridge)
    pluggedBridges.clear()
    this.#predictions = 0
    for (let task = this.#next(); task && this.#predictions++ < limits.slice; task = this.#next()) {
      this.#waiting[task.rank]?.delete(task)
      const tags = task.run()
      const dependencies = { tags, tagCount: tags.length, sources: [], endsMs: undefined }
      if (this.#tasks[task.id] === task) this.#finished.add(task.id, dependencies, 0, 0)
    }
  }

  #next(): Task | undefined {
    const { table, limit } = this.#dependencies.flows
    for (const [rank, tasks] of this.#waiting.entries())
      if (tasks.size > 0 && table.pinned < limit * (limits.shares[rank] ?? 0))
        for (const task of tasks) return task
    return undefined
  }

  readonly #repeat = (id: number): void => {
    const task = this.#tasks[id]
    if (task !== undefined) this.#waiting[task.rank]?.add(task)
  }

  #addTask(rank: number, run: Task['run']): Task {
    const task = { id: this.#freeIds.pop() ?? this.#tasks.length, rank, run }
    this.#tasks[task.id] = task
    this.#repeat(task.id)
    return task
  }

  #removeTask(task: Task): void {
    if (this.#tasks[task.id] !== task) return
    this.#tasks[task.id] = undefined
    this.#freeIds.push(task.id)
    this.#finished.remove(task.id)
    this.#waiting[task.rank]?.delete(task)
  }

  /**
   * Gives the resolved destination of a flow a task, which first runs when a change removes that flow. An idle
   * connection then has its flows again before its next packet, and neither lookups nor new connections wait.
   */
  #followResolved(flow: Omit<NewFlow, 'mask'>): void {
    const { topology, flows } = this.#dependencies
    const port = topology.ingressOf(flow.key)
    if (port?.kind !== 'bridge') return
    const membership = resolvedDestination(port, flow.key)
    if (membership === undefined || this.#resolved.has(membership)) return
    const key = flow.key.slice()
    const address =
      etherType(key) === etherTypeIpv4
        ? word(key, ipDstWord)
        : addressOf6(addressAt(key, ipDstWord))
    const task = this.#addTask(ranks.resolved, () => {
      const now = topology.ports.get(port.id)
      const hasRoom = flows.table.pinned < flows.limit * limits.resolvedShare
      if (hasRoom && now?.kind === 'bridge' && resolvedDestination(now, key) === membership)
        return [membership.tag, ...this.#prepare((packets) => packets.addResolved(now, address))]
      this.#resolved.delete(membership)
      this.#removeTask(task)
      return []
    })
    this.#resolved.add(membership)
    this.#waiting[task.rank]?.delete(task)
    const tags = [membership.tag, port.tag, ...flow.tags.slice(0, flow.tagCount)]
    this.#finished.add(
      task.id,
      { tags, tagCount: tags.length, sources: [], endsMs: undefined },
      0,
      0,
    )
  }

  #openScope(bridge: VirtualBridge): void {
    const device = scopeOf(bridge)
    if (this.#scopes.has(device)) return
    const task = this.#addTask(ranks.scope, () => this.#survey(device, scope))
    const scope: Scope = { task, members: new Map(), bridges: [bridge] }
    this.#scopes.set(device, scope)
  }

  /** Chooses the workloads of a scope, and adds and removes their tasks. */
  #survey(device: VirtualRouter | VirtualBridge, scope: Scope): readonly Tag[] {
    const bridges = bridgesOf(device)
    for (const bridge of scope.bridges) if (scopeOf(bridge) !== device) this.#openScope(bridge)
    scope.bridges = bridges
    const tags = [device, ...bridges].map(({ id }) => linksTag(id))
    const local: VirtualBridgePort[] = []
    const remote: VirtualBridgePort[] = []
    for (const { ports, floodTag } of bridges) {
      tags.push(floodTag)
      for (const port of ports) {
        if (port.vport !== 0 && port.hasStaticEntries) local.push(port)
        else if (port.vport !== 0) tags.push(port.tag)
        else if (port.remote && port.hasStaticEntries && remote.length < limits.remote)
          remote.push(port)
      }
    }
    local.sort((a, b) => a.vport - b.vport)
    const paired = new Set(local.length === 0 ? [] : [...local.slice(0, limits.local), ...remote])
    const chosen = new Set([...local, ...paired])
    for (const [port, { isLocal, isPaired }] of scope.members)
      if (!chosen.has(port) || isLocal !== (port.vport !== 0) || isPaired !== paired.has(port))
        this.#removeMember(scope, port)
    for (const port of chosen)
      if (!scope.members.has(port)) this.#addMember(scope, port, paired.has(port))
    if (!bridges.some(({ ports }) => ports.some(({ vport }) => vport !== 0))) {
      this.#scopes.delete(device)
      this.#removeTask(scope.task)
    }
    return tags
  }

  #addMember({ members }: Scope, port: VirtualBridgePort, isPaired: boolean): void {
    const member = { isLocal: port.vport !== 0, isPaired, tasks: new Set<Task>() }
    const add = (rank: number, collect: (packets: FirstPackets) => void) => {
      const task = this.#addTask(rank, () => this.#prepare(collect))
      member.tasks.add(task)
      return task
    }
    if (member.isLocal) add(ranks.external, (packets) => packets.addExternal(port))
    for (const [otherPort, other] of isPaired ? members : []) {
      if (!other.isPaired || !(member.isLocal || other.isLocal)) continue
      const rank = member.isLocal && other.isLocal ? ranks.local : ranks.remote
      other.tasks.add(add(rank, (packets) => packets.addPair(port, otherPort)))
      other.tasks.add(add(rank, (packets) => packets.addPair(otherPort, port)))
    }
    members.set(port, member)
  }

  #removeMember({ members }: Scope, port: VirtualBridgePort): void {
    const tasks = members.get(port)?.tasks ?? new Set()
    members.delete(port)
    for (const task of tasks) this.#removeTask(task)
    if (tasks.size <= 1) return
    for (const { isPaired, tasks: others } of members.values())
      if (isPaired) for (const task of others) if (tasks.has(task)) others.delete(task)
  }

  #prepare(collect: (packets: FirstPackets) => void): readonly Tag[] {
    const packets = new FirstPackets(this.#dependencies.topology, this.#sim)
    this.#lacksLimit = false
    collect(packets)
    this.#predictions += packets.predictions.length
    const tags = new Set(packets.tags)
    for (const prediction of packets.predictions) {
      for (const tag of prediction.tags) tags.add(tag)
      // The sender's connections would count against their receiver.
      if (!this.#lacksLimit) this.#install(prediction)
    }
    return [...tags]
  }

  #install({ key, mask, guard, actions, tags }: Prediction): void {
    const pin = actions && this.#pinOf(mask.join())
    if (actions === undefined || pin === undefined) return
    const dependencies = { tags, tagCount: tags.length, sources: [], endsMs: undefined }
    this.#dependencies.flows.installPinned({ key, mask, guard, actions, ...dependencies }, pin)
  }

  /** Returns undefined for a new mask if prepared flows have all the masks that they may use. */
  #pinOf(mask: string): Pin | undefined {
    const known = this.#pins.get(mask)
    if (known !== undefined) return known
    for (const [other, { flows }] of this.#pins) if (flows === 0) this.#pins.delete(other)
    if (this.#pins.size >= limits.masks) return undefined
    const pin = { flows: 0 }
    this.#pins.set(mask, pin)
    return pin
  }
}

function resolvedDestination(
  { resolved }: VirtualBridgePort,
  key: FlowKey,
): Membership | undefined {
  if (resolved === undefined) return undefined
  if (etherType(key) === etherTypeIpv4) return resolved.find(word(key, ipDstWord))
  return etherType(key) === etherTypeIpv6 ? resolved.find6(...addressAt(key, ipDstWord)) : undefined
}

/** A bridge with several routers belongs to the first. */
function scopeOf(bridge: VirtualBridge): VirtualRouter | VirtualBridge {
  const [link] = bridge.routerPorts
  return link?.router ?? bridge
}

function bridgesOf(device: VirtualRouter | VirtualBridge): readonly VirtualBridge[] {
  const linked =
    'macs' in device
      ? [device]
      : [...device.ports].flatMap(({ peer }) => (peer?.kind === 'bridge' ? peer.bridge : []))
  return [...new Set(linked)].filter((bridge) => scopeOf(bridge) === device)
}
