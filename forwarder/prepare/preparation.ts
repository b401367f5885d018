/** Keeps the traffic of this host independent of the agent, and reports what still depends on it. */

import { parseIp } from '../../packet/address.ts'
import type { Problem } from '../../problems/index.ts'
import type { Dependence } from '../../problems/shares.ts'
import type { ResolvedAddress, ResolvedChange } from '../../simulator/compile/port-policy.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualBridgePort } from '../../simulator/device/device.ts'
import { readsServerName } from '../../simulator/device/rule.ts'
import { hasNamesInDatapath } from '../../simulator/port/tracked.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Change } from '../../topology/store/store.ts'
import type { RemoteSenders } from '../offload/remote-senders.ts'
import { JoiningPorts } from './joining-ports.ts'
import { MarkRenewal } from './marks.ts'
import { narrowFlows } from './narrow.ts'
import { OpenPeers } from './open-peers.ts'
import { chainsOf, Preparer } from './preparer.ts'
import { FlowRenewal, type RenewalDependencies } from './renewal.ts'
import { SpareAddresses } from './spare-addresses.ts'

/** The dependencies of the preparation. */
export interface FlowPreparationDependencies extends RenewalDependencies {
  readonly now: () => number
  /** Undefined if the datapath has no connection tracking. */
  readonly senders: RemoteSenders | undefined
  /** Returns the ids of the local ports. */
  readonly localPorts: () => readonly string[]
}

/** The work that is done ahead of packets. */
export class FlowPreparation {
  readonly #dependencies: FlowPreparationDependencies
  readonly #peers: OpenPeers
  readonly #spare: SpareAddresses
  readonly #joining: JoiningPorts
  /** These are undefined if the datapath has no guards. */
  readonly #preparer: Preparer | undefined
  readonly #flows: FlowRenewal | undefined
  readonly #marks: MarkRenewal | undefined
  /** The use of the resources that prepared flows share, at the last check. */
  #used: readonly number[] = []
  #change: 'first' | 'later' | undefined = 'first'

  constructor(dependencies: FlowPreparationDependencies) {
    const { datapath, topology, flows, senders, now } = dependencies
    this.#peers = new OpenPeers(datapath.connections, now)
    this.#spare = new SpareAddresses(now)
    this.#joining = new JoiningPorts(now, (port) => this.#preparer?.noteJoined(port))
    this.#dependencies = dependencies
    if (!datapath.capabilities.guard) return
    this.#preparer = new Preparer({
      topology,
      flows,
      peers: this.#peers,
      joining: this.#joining,
      admits: (sender) => senders?.admitEarly(sender) ?? true,
    })
    this.#flows = new FlowRenewal(dependencies)
    this.#marks = datapath.connections && new MarkRenewal(datapath.connections, topology)
  }

  get hasWork(): boolean {
    return this.#spare.isDue || this.#nextPart() !== undefined
  }

  /** Whether there is work now, or after a pause. */
  get isPreparing(): boolean {
    return this.hasWork || [this.#peers, this.#spare, this.#joining].some((part) => part.isWaiting)
  }

  /** Makes all remaining work due, because the agent is about to stop. */
  hurry(): void {
    this.#peers.hurry()
    this.#spare.hurry()
    this.#joining.expire(Number.POSITIVE_INFINITY)
    this.check()
  }

  /** Runs a change of the topology. */
  during(changes: readonly Change[], change: () => void): void {
    if (this.#preparer !== undefined)
      this.#joining.follow(changes, this.#dependencies.topology.bindings)
    this.#change ??= 'later'
    this.renewing(change)
  }

  /** Runs a change that affects the flows of ongoing traffic. It must invalidate only what it has already changed. */
  renewing(change: () => void): void {
    if (this.#flows === undefined) change()
    else this.#flows.during(change)
  }

  /** Takes new subnets of resolved addresses out of the prepared flows. Returns the tags of the flows to remove. */
  narrow({ tags, grown }: ResolvedChange): readonly Tag[] {
    this.#preparer?.noteGrown(grown)
    // No flow depends on the subnets if a list has only single ports, because other ports are denied for any address.
    const used = grown.filter(({ tag }) => this.#dependencies.flows.table.isUsed(tag))
    const byTag = groupBy(used, ({ tag }) => tag)
    if (used.length > 0) this.#preparer?.noteNarrowed([...new Set(grown.map(({ tag }) => tag))])
    const failed = [...byTag].filter(([tag, all]) => !narrowFlows(this.#dependencies, tag, all))
    return [...tags, ...failed.map(([tag]) => tag)]
  }

  /** Prepares the checked connections to addresses that containers have resolved. */
  expect(addresses: readonly ResolvedAddress[]): void {
    if (this.#preparer !== undefined) this.#addChecked(this.#spare.add(addresses))
  }

  #addChecked(addresses: Iterable<ResolvedAddress>): void {
    for (const { port, address } of addresses) this.#preparer?.addChecked(port, address)
  }

  /** Does a little of the work. Returns whether there is more. */
  step(): boolean {
    if (this.#preparer === undefined) this.#dependencies.topology.pluggedBridges.clear()
    if (this.#spare.isDue) this.#addChecked(this.#spare.take())
    this.#nextPart()?.step()
    return this.hasWork
  }

  #nextPart(): Preparer | FlowRenewal | MarkRenewal | undefined {
    return [this.#preparer, this.#flows, this.#marks].find((stage) => stage?.hasWork === true)
  }

  /** Looks for work that changes have left. Call it about once a second. */
  check(): void {
    const { datapath, flows, senders, localPorts } = this.#dependencies
    if (this.#preparer === undefined) return
    this.#joining.expire()
    if (this.#change !== undefined) this.#marks?.survey(localPorts(), this.#change === 'first')
    this.#change = undefined
    const used = [flows.table.pinned, datapath.counters().masks, senders?.zones.size ?? 0]
    if (used.some((count, at) => count < (this.#used[at] ?? 0))) this.#preparer.retry()
    this.#used = used
  }

  /** Returns the ports that have reached a bound of the flow table, or whose packets can bypass it. */
  problems(nowMs: number): readonly Problem[] {
    const { topology, flows, datapath } = this.#dependencies
    const namesOf = (vports: readonly number[]) =>
      vports.flatMap((vport) => topology.portOf(vport)?.id ?? topology.tunnelOf(vport)?.name ?? [])
    const problems: readonly (Problem & { readonly ports: readonly string[] })[] = [
      ...[...(this.#preparer?.unprepared ?? [])].map(
        ([bound, ports]) => ({ code: 'flows-unprepared', bound, ports: [...ports] }) as const,
      ),
      { code: 'flow-limit', limit: flows.limit, ports: namesOf(flows.evicted.list(nowMs)) },
      { code: 'mask-limit', ports: namesOf(flows.maskless.list(nowMs)) },
      { code: 'foreign-filter', ports: namesOf(datapath.counters().preempted ?? []) },
    ]
    return problems.filter(({ ports }) => ports.length > 0)
  }

  /** Returns why some traffic of a port needs the agent, or undefined if it is not a local workload. */
  dependenceOf(id: string): readonly Dependence[] | undefined {
    const { topology } = this.#dependencies
    const port = topology.ports.get(id)
    if (port?.kind !== 'bridge' || port.vport === 0) return undefined
    const bounds = [...(this.#preparer?.unprepared ?? [])].filter(([, ports]) => ports.has(id))
    return [
      ...(this.#preparer === undefined ? (['datapath'] as const) : []),
      ...usesOf(topology, port),
      ...bounds.map(([bound]) => bound),
    ]
  }
}

function usesOf(topology: VirtualTopology, port: VirtualBridgePort): readonly Dependence[] {
  const routers = [...port.bridge.routerPorts].map(({ router }) => router)
  const address = parseIp(topology.stationOf(port.id)?.addresses[0] ?? '') ?? 0
  const uses = {
    names: port.resolved !== undefined,
    tls:
      port.tls?.isPassive === false &&
      !hasNamesInDatapath(port) &&
      chainsOf(port).some(({ rules }) => rules.some(({ checks }) => checks.some(readsServerName))),
    observe: chainsOf(port).some(({ observes }) => observes),
    vips: routers.some(
      (router) => topology.balancers.routers.has(router) && !router.zone.isInDatapath,
    ),
    // The chain of an uplink translates only some addresses, which the store knows.
    nat: routers.some(({ exits }) =>
      [...exits.ports.keys()].some(
        (exit) => !exit.remote && exit.role !== 'uplink' && exit.outbound !== undefined,
      ),
    ),
    server: routers.some(({ balancer, zone }) => balancer?.serves(address) && !zone.isInDatapath),
  }
  return (Object.keys(uses) as (keyof typeof uses)[]).filter((name) => uses[name])
}
