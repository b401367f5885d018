/**
 * Installation of flows before their first packet, so that running workloads do not depend on the agent.
 *
 * The work is divided into tasks: one for each scope (a router with its bridges, or a bridge without a router),
 * one for the external traffic of each local workload, one for each pair in a scope, and one for each address
 * that a workload has used and that it has resolved, or that is near one. The connections whose server name the
 * datapath checks have a task from the lookup on. tasks.ts runs them.
 */
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { addressAt, addressOf6, wordsOf6 } from '../../packet/address6.ts'
import { etherTypeIpv4 } from '../../packet/extract.ts'
import { type FlowKey, word } from '../../packet/flow-key.ts'
import { etherType, ipDstWord } from '../../packet/key-fields.ts'
import type { Bound } from '../../problems/shares.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type {
  VirtualBridge,
  VirtualBridgePort,
  VirtualChain,
  VirtualRouter,
} from '../../simulator/device/device.ts'
import { hasNamesInDatapath, summaryOf } from '../../simulator/port/tracked.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import type { Growth, Membership } from '../../simulator/table/group-table.ts'
import {
  type AnyAddress,
  balancerTag,
  linksTag,
  portTag,
  type Tag,
} from '../../simulator/table/tag.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import type { FlowInstaller, NewFlow } from '../flow/installer.ts'
import { resolvedDestination } from '../flow/resolved-use.ts'
import { BalancedPackets } from './balanced-packets.ts'
import { type Address, FirstPackets } from './first-packets.ts'
import type { JoiningPorts } from './joining-ports.ts'
import { without } from './narrow.ts'
import type { OpenPeers } from './open-peers.ts'
import { Account, ranks, type Task, Tasks } from './tasks.ts'

/** The bounds of preparation. */
export const limits = {
  /** The local and the remote workloads of one scope that are paired. The oldest local ones are chosen. */
  local: 64,
  remote: 128,
  /** The share up to which resolved addresses get flows. Their tasks always run, because they remove themselves. */
  resolvedShare: 1 / 4,
  /** The ports of a list whose checked connections are prepared at a lookup. */
  checkedPorts: 4,
  /** The number of steps after which waiting packets are served again. A step has a few predictions. */
  slice: 24,
} as const

/** The bounds that depend on the use of others. */
const sharedBounds: readonly Bound[] = ['flows', 'masks', 'senders']

interface Member {
  readonly isLocal: boolean
  readonly isPaired: boolean
  readonly tasks: Set<Task>
}

interface Scope {
  readonly task: Task
  readonly members: Map<VirtualBridgePort, Member>
  bridges: readonly VirtualBridge[]
  /** Whether some workloads of other hosts are not paired. */
  hasMoreRemotes: boolean
}

/** The life of the task for one destination of a port. */
interface DestinationPlan {
  /** Returns the tag of the reason for the task, or undefined if it has ended. */
  readonly tagOf: (port: VirtualBridgePort) => Tag | undefined
  readonly end: () => void
  /** Adds the packets. By default, those are all that the port and the destination exchange. */
  readonly collect?: (packets: FirstPackets, port: VirtualBridgePort) => void
  /** With these tags, the task first runs when one of them changes. */
  readonly awaited?: readonly Tag[]
}

/** The dependencies of preparation. */
export interface PreparerDependencies {
  readonly topology: VirtualTopology
  readonly flows: FlowInstaller
  /** Gives a remote port a connection limit if there is plenty of room, and returns whether it has one. */
  readonly admits: (sender: Zone) => boolean
  readonly peers: OpenPeers
  readonly joining: Pick<JoiningPorts, 'has'>
}

/** Keeps the prepared flows of this host up to date. */
export class Preparer {
  readonly #dependencies: PreparerDependencies
  readonly #sim = new Simulation()
  readonly #scopes = new Map<VirtualRouter | VirtualBridge, Scope>()
  readonly #tasks: Tasks
  readonly #ofResolved = new Account()
  readonly #balancers = new Map<VirtualRouter, Task>()
  /** The resolved addresses that have a task. */
  readonly #resolved = new WeakSet<Membership>()
  /** The same for the task of their checked connections. */
  readonly #checked = new WeakSet<Membership>()
  /** The ports and destinations that have a task because they are near a resolved address. */
  readonly #near = new Set<string>()
  /** The tasks that look for such destinations. */
  readonly #nearSurveys = new WeakSet<Task>()
  /** The subnets that lookups have added during the running task. A stream of them must not restart it forever. */
  #grown: Growth[] = []
  #lacksLimit = false

  constructor(dependencies: PreparerDependencies) {
    this.#dependencies = dependencies
    this.#tasks = new Tasks(dependencies.flows)
    this.#sim.admits = (sender) => {
      const hasLimit = dependencies.admits(sender)
      this.#lacksLimit ||= !hasLimit
      return hasLimit
    }
    dependencies.flows.onInvalidate = (tags) => this.#tasks.invalidate(tags)
    dependencies.flows.onForward = (flow) => this.#followResolved(flow)
    const run = () => atOnce(() => this.#surveyBalancers())
    this.#tasks.add({ rank: ranks.scope, account: new Account(), ports: [], run }, [
      balancerTag(''),
    ])
  }

  /** Whether `step` has something to do. */
  get hasWork(): boolean {
    const { topology, peers, flows } = this.#dependencies
    return (
      topology.pluggedBridges.size > 0 || this.#tasks.hasWork || peers.isDue || flows.hasInterim
    )
  }

  /** The ids of the ports that each bound leaves without some of their flows. */
  get unprepared(): ReadonlyMap<Bound, ReadonlySet<string>> {
    const found = new Map<Bound, Set<string>>()
    const add = (bound: Bound, ports: readonly string[]) => {
      for (const port of ports) found.set(bound, (found.get(bound) ?? new Set()).add(port))
    }
    for (const [{ ports, owner }, bounds] of this.#tasks.limited)
      for (const bound of bounds)
        add(bound, sharedBounds.includes(bound) ? ports : (owner?.() ?? ports))
    for (const { ports } of this.#tasks.blocked) add('flows', ports)
    for (const { members, hasMoreRemotes } of this.#scopes.values())
      for (const [{ id }, { isLocal, isPaired }] of members)
        if (isLocal && (hasMoreRemotes || !isPaired)) add('pairs', [id])
    return found
  }

  /** Runs the next few tasks. */
  step(): void {
    const { pluggedBridges } = this.#dependencies.topology
    for (const bridge of pluggedBridges) this.#openScope(bridge)
    pluggedBridges.clear()
    const { peers, flows } = this.#dependencies
    if (peers.isDue) peers.read((port, key) => this.#addNear(port, key))
    for (let left = limits.slice; left > 0 && this.#tasks.step(); ) left--
    // The interim flows may have taken the room of a task.
    if (flows.hasInterim && !this.#tasks.hasWork && flows.removeInterim())
      for (const task of this.#tasks.limited.keys()) this.#tasks.repeat(task)
  }

  /** Repeats the tasks that the flows of others have left without room. Call it when there is more room. */
  retry(): void {
    for (const [task, bounds] of this.#tasks.limited)
      if (sharedBounds.some((bound) => bounds.has(bound))) this.#tasks.repeat(task)
  }

  /** Prepares a port that has waited for its container. */
  noteJoined(port: string): void {
    this.#tasks.invalidate([portTag(port)])
  }

  /** Follows new subnets of resolved addresses. The finished tasks need no new search for them. */
  noteGrown(grown: readonly Growth[]): void {
    if (this.#tasks.isRunning) this.#grown.push(...grown)
  }

  /** Looks for the connections that have lost their flows to those subnets. */
  noteNarrowed(tags: readonly Tag[]): void {
    for (const tag of tags)
      for (const task of this.#tasks.with(tag))
        if (this.#nearSurveys.has(task)) this.#tasks.repeat(task)
  }

  /** Gives the checked connections to a resolved address a task, so that not even the first one needs the agent. */
  addChecked(id: string, text: string): void {
    const port = this.#dependencies.topology.ports.get(id)
    const address = parseIp(text) ?? parseIpv6(text)
    if (port?.kind !== 'bridge' || address === undefined || checkedPortsOf(port).length === 0)
      return
    const find = ({ resolved }: VirtualBridgePort) =>
      typeof address === 'number' ? resolved?.find(address) : resolved?.find6(...wordsOf6(address))
    const membership = find(port)
    if (membership === undefined || this.#checked.has(membership)) return
    this.#checked.add(membership)
    this.#addDestination(id, address, {
      tagOf: (now) => (find(now) === membership ? membership.tag : undefined),
      end: () => this.#checked.delete(membership),
      collect: (packets, now) => packets.addRequests(now, address, checkedPortsOf(now)),
    })
  }

  /**
   * Gives the resolved destination of a flow a task, which first runs when a change removes that flow. An idle
   * connection then has its flows again before its next packet, and neither lookups nor new connections wait.
   */
  #followResolved(flow: Omit<NewFlow, 'mask'>): void {
    const port = this.#dependencies.topology.ingressOf(flow.key)
    if (port?.kind !== 'bridge') return
    const membership = resolvedDestination(port, flow.key)
    if (membership === undefined || this.#resolved.has(membership)) return
    const key = flow.key.slice()
    this.#resolved.add(membership)
    this.#addDestination(port.id, numberOf(destinationOf(key)), {
      tagOf: (now) => (resolvedDestination(now, key) === membership ? membership.tag : undefined),
      end: () => this.#resolved.delete(membership),
      awaited: [membership.tag, port.tag, ...flow.tags.slice(0, flow.tagCount)],
    })
  }

  /**
   * A lookup takes the subnet of its address out of the port's external flows. The connections that have used those
   * flows to reach that subnet have none of their own, so each of their destinations gets a task.
   */
  #surveyNear(port: VirtualBridgePort): readonly Tag[] {
    const { resolved, tag } = port
    if (resolved === undefined) return [tag]
    if (!resolved.isEmpty) this.#dependencies.peers.request(port)
    return [tag, resolved.blocksTag]
  }

  #addNear(port: VirtualBridgePort, key: FlowKey): void {
    const address = destinationOf(key)
    const name = `${port.id} ${address}`
    const membership = resolvedDestination(port, key)
    const hasTask = this.#near.has(name) || (membership && this.#resolved.has(membership))
    if (hasTask || port.resolved?.isNear(address) !== true) return
    this.#near.add(name)
    this.#addDestination(port.id, numberOf(address), {
      tagOf: (now) => (now.resolved?.isNear(address) ? now.resolved.blocksTag : undefined),
      end: () => this.#near.delete(name),
    })
  }

  #addDestination(id: string, address: Address, destination: DestinationPlan): void {
    const { tagOf, end, collect, awaited } = destination
    const { topology, flows } = this.#dependencies
    const run: Task['run'] = (isCurrent) => {
      const port = topology.ports.get(id)
      const tag = port?.kind === 'bridge' ? tagOf(port) : undefined
      if (port?.kind !== 'bridge' || tag === undefined)
        return atOnce(() => {
          end()
          this.#tasks.remove(task)
          return []
        })
      if (flows.table.pinned >= flows.limit * limits.resolvedShare)
        return atOnce(() => {
          this.#tasks.limited.set(task, new Set(['flows']))
          return [tag, port.tag]
        })
      return this.#prepare(task, isCurrent, (packets) => {
        packets.tags.push(tag)
        if (collect === undefined) packets.addResolved(port, address)
        else collect(packets, port)
      })
    }
    const plan = { rank: ranks.resolved, account: this.#ofResolved, ports: [id], run }
    const task = this.#tasks.add(plan, awaited)
  }

  /** Gives each load balancer in the datapath a task. A published VIP needs flows on a host without workloads too. */
  #surveyBalancers(): readonly Tag[] {
    const { topology } = this.#dependencies
    for (const [router, task] of this.#balancers) {
      if (router.zone.isInDatapath) continue
      this.#tasks.remove(task)
      this.#balancers.delete(router)
    }
    for (const router of topology.balancers.routers) {
      if (!router.zone.isInDatapath || this.#balancers.has(router)) continue
      const run: Task['run'] = (isCurrent) =>
        this.#prepare(task, isCurrent, (packets) => {
          packets.tags.push(balancerTag(router.id))
          new BalancedPackets(topology, packets).addRouter(router)
        })
      const task = this.#tasks.add({
        rank: ranks.external,
        account: new Account(),
        ports: [router.id],
        run,
      })
      this.#balancers.set(router, task)
    }
    return [balancerTag('')]
  }

  #openScope(bridge: VirtualBridge): void {
    const device = scopeOf(bridge)
    if (this.#scopes.has(device)) return
    const run = () => atOnce(() => this.#survey(device, scope))
    const task = this.#tasks.add({ rank: ranks.scope, account: new Account(), ports: [], run })
    const scope: Scope = { task, members: new Map(), bridges: [bridge], hasMoreRemotes: false }
    this.#scopes.set(device, scope)
  }

  /** Chooses the workloads of a scope, and adds and removes their tasks. */
  #survey(device: VirtualRouter | VirtualBridge, scope: Scope): readonly Tag[] {
    const { joining } = this.#dependencies
    const bridges = bridgesOf(device)
    for (const bridge of scope.bridges) if (scopeOf(bridge) !== device) this.#openScope(bridge)
    scope.bridges = bridges
    const tags = [device, ...bridges].map(({ id }) => linksTag(id))
    const local: VirtualBridgePort[] = []
    const remote: VirtualBridgePort[] = []
    for (const { ports, floodTag } of bridges) {
      tags.push(floodTag)
      for (const port of ports) {
        if (port.vport !== 0 && port.hasStaticEntries && !joining.has(port.id)) local.push(port)
        else if (port.vport !== 0) tags.push(port.tag)
        else if (port.remote && port.hasStaticEntries && remote.length <= limits.remote)
          remote.push(port)
      }
    }
    scope.hasMoreRemotes = remote.splice(limits.remote).length > 0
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
      this.#tasks.remove(scope.task)
    }
    return tags
  }

  #addMember(
    { members, task: { account } }: Scope,
    port: VirtualBridgePort,
    isPaired: boolean,
  ): void {
    const member = { isLocal: port.vport !== 0, isPaired, tasks: new Set<Task>() }
    const add = (
      rank: number,
      other: VirtualBridgePort,
      collect: (packets: FirstPackets) => void,
    ) => {
      const ports = [port, other].flatMap(({ id, vport }) => (vport === 0 ? [] : id))
      const run: Task['run'] = (isCurrent) => this.#prepare(task, isCurrent, collect)
      const owner = () => [(rulesOf(port) >= rulesOf(other) ? port : other).id]
      const task = this.#tasks.add({ rank, account, ports, run, owner })
      member.tasks.add(task)
      return task
    }
    const balanced = (packets: FirstPackets) =>
      new BalancedPackets(this.#dependencies.topology, packets)
    const pairWith = (other: VirtualBridgePort) => (packets: FirstPackets) => {
      packets.addPair(port, other)
      if (other.vport !== 0) balanced(packets).addPair(port, other)
      if (port.vport !== 0) balanced(packets).addPair(other, port)
    }
    if (member.isLocal) {
      add(ranks.local, port, (packets) => balanced(packets).addWorkload(port))
      add(ranks.external, port, (packets) => packets.addExternal(port))
      add(ranks.external, port, (packets) => packets.addLookups(port))
      const run = () => atOnce(() => this.#surveyNear(port))
      const plan = { rank: ranks.resolved, account: this.#ofResolved, ports: [port.id], run }
      const survey = this.#tasks.add(plan)
      member.tasks.add(survey)
      this.#nearSurveys.add(survey)
    }
    for (const [otherPort, other] of isPaired ? members : []) {
      if (!other.isPaired || !(member.isLocal || other.isLocal)) continue
      const rank = member.isLocal && other.isLocal ? ranks.local : ranks.remote
      other.tasks.add(add(rank, otherPort, pairWith(otherPort)))
    }
    members.set(port, member)
  }

  #removeMember({ members }: Scope, port: VirtualBridgePort): void {
    const member = members.get(port)
    const tasks = member?.tasks ?? new Set()
    members.delete(port)
    for (const task of tasks) this.#tasks.remove(task)
    if (!member?.isPaired) return
    for (const { isPaired, tasks: others } of members.values())
      if (isPaired) for (const task of others) if (tasks.has(task)) others.delete(task)
  }

  *#prepare(
    task: Task,
    isCurrent: Parameters<Task['run']>[0],
    collect: (packets: FirstPackets) => void,
  ): Generator<void, readonly Tag[]> {
    const { topology, flows } = this.#dependencies
    const packets = new FirstPackets(topology, this.#sim)
    this.#lacksLimit = false
    this.#grown = []
    collect(packets)
    yield* packets.run()
    const { predictions, bounds } = packets
    const all = new Set(packets.tags)
    for (const { tags } of predictions) for (const tag of tags) all.add(tag)
    if (!isCurrent(all)) return []
    // The sender's connections would count against their receiver.
    if (this.#lacksLimit) bounds.add('senders')
    for (const prediction of this.#lacksLimit ? [] : predictions) {
      const { actions, tags } = prediction
      if (actions === undefined) continue
      const match = without(
        prediction,
        this.#grown.filter(({ tag }) => tags.includes(tag)),
      )
      if (match === undefined) {
        this.#tasks.repeat(task)
        continue
      }
      const { key, mask, guard } = match
      const bound = flows.installPinned(
        { key, mask, guard, actions, tags, tagCount: tags.length, sources: [], endsMs: undefined },
        task.account,
      )
      if (bound !== undefined) bounds.add(bound)
    }
    if (bounds.size === 0) this.#tasks.limited.delete(task)
    else this.#tasks.limited.set(task, bounds)
    return [...all]
  }
}

/** Returns the chains that filter a port's traffic. */
export function chainsOf({ inbound, outbound }: VirtualBridgePort): readonly VirtualChain[] {
  return [inbound, outbound].flatMap((chain) => chain?.summary?.chains ?? chain ?? [])
}

function rulesOf(port: VirtualBridgePort): number {
  return chainsOf(port).reduce((sum, { rules }) => sum + rules.length, 0)
}

/** Returns the steps of a task that needs no pause. */
function* atOnce(work: () => readonly Tag[]): Generator<void, readonly Tag[]> {
  yield* []
  return work()
}

function destinationOf(key: FlowKey): AnyAddress {
  return etherType(key) === etherTypeIpv4 ? word(key, ipDstWord) : addressAt(key, ipDstWord)
}

function numberOf(address: AnyAddress): Address {
  return typeof address === 'number' ? address : addressOf6(address)
}

/** Returns the ports on which the datapath checks the server names of a container. */
function checkedPortsOf(port: VirtualBridgePort): readonly number[] {
  if (port.inbound === undefined || !hasNamesInDatapath(port)) return []
  return [...summaryOf(port.inbound).checkedPorts].slice(0, limits.checkedPorts)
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
