/**
 * Adoption of the previous agent's flows. A flow is kept if a simulation of its key in the current topology
 * has the same actions and needs no bits outside the flow's mask. All other flows are removed.
 *
 * The flows also restore learned state. A source MAC address reveals its port, a MAC rewrite reveals a next
 * hop, and an address or port rewrite reveals a NAT translation.
 */

import { isDeepStrictEqual } from 'node:util'
import { type Datapath, type InstalledFlow, passesMax } from '../datapath/datapath.ts'
import type { Action } from '../packet/action.ts'
import { parseIp, parseIpv6, parseMac } from '../packet/address.ts'
import { wordsOf6 } from '../packet/address6.ts'
import { type FlowKey, isRecirculated, readField } from '../packet/flow-key.ts'
import { coversGuard, sampleOf } from '../packet/guard.ts'
import { formatCt } from '../packet/text-ct.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import { simulate } from '../simulator/simulate.ts'
import type { Preferred } from '../simulator/walk/chain-context.ts'
import type { Missing, OutcomeKind } from '../simulator/walk/outcome.ts'
import type { Simulation } from '../simulator/walk/simulation.ts'
import { commitState } from './commit.ts'
import { flowActions, recirculates } from './flow/actions.ts'
import type { FlowInstaller } from './flow/installer.ts'
import { covers } from './flow/masks.ts'
import { type Learning, limits as learningLimits } from './learning.ts'
import type { Denials } from './observe/denials.ts'
import { type Prediction, predictAgain } from './prepare/predict.ts'
import type { Sharing } from './sharing.ts'

/** The dependencies of adoption. */
export interface AdoptionDependencies {
  readonly datapath: Datapath
  readonly topology: VirtualTopology
  readonly flows: FlowInstaller
  readonly learning: Learning
  readonly sim: Simulation
  readonly denials: Denials
  readonly nowMs: number
  /** Loads the connections that the previous agent persisted. */
  readonly recall: () => void
  /** Selects the flows to examine. */
  readonly isJudged: (flow: InstalledFlow) => boolean
}

/**
 * Restores the learned state that this host published before the restart. It expires unless it is seen again soon.
 * Records for deleted ports are withdrawn, because no other host would do that.
 */
export function inheritPublished(
  { remoteLearned, ports }: VirtualTopology,
  sharing: Sharing,
  learning: Learning,
  nowMs: number,
): void {
  for (const { kind, value } of [...remoteLearned.own]) {
    const port = ports.get(value.port)
    const mac = parseMac(value.mac)
    if (port === undefined) sharing.drop(kind, value.id)
    if (port === undefined || mac === undefined) continue
    if (kind === 'learnedMac' && port.kind === 'bridge' && port.vport !== 0)
      learning.inheritMac(port, mac, value.vlan, nowMs)
    if (kind !== 'learnedNeighbor' || port.kind !== 'router') continue
    const address = parseIp(value.address) ?? parseIpv6(value.address)
    if (address === undefined) continue
    learning.inherit(port, typeof address === 'number' ? address : wordsOf6(address), mac, nowMs)
  }
}

/** Compares each flow in the datapath with its simulation, and keeps or removes it. */
export function adoptFlows(dependencies: AdoptionDependencies): { kept: number; removed: number } {
  // The most recently used flow comes last, so it wins if a MAC address appears on two ports.
  const installed = [...dependencies.datapath.flows()]
    .filter(dependencies.isJudged)
    .sort(byIdleness)
  for (const flow of installed) inheritMacs(dependencies, flow)
  const undecided = installed.filter((flow) => !inheritState(dependencies, flow))
  // Flows are newer than the state file, so they come first. Reply flows may need the file.
  dependencies.recall()
  let removed = 0
  for (const flow of inOrderOfPasses(dependencies, undecided)) {
    if (judge(dependencies, flow)) continue
    dependencies.datapath.remove(flow.id)
    removed++
  }
  return { kept: installed.length - removed, removed }
}

/** Orders flows by pass, because a waypoint is known only after the preceding flow has been simulated. */
function* inOrderOfPasses(
  { topology }: AdoptionDependencies,
  flows: readonly InstalledFlow[],
): Iterable<InstalledFlow> {
  const { waypoints } = topology.zones
  let waiting = flows
  for (let pass = 0; pass < passesMax; pass++) {
    const later: InstalledFlow[] = []
    for (const flow of waiting)
      if (isRecirculated(flow.key) && !waypoints.at(readField(flow.key, 'recirculation')))
        later.push(flow)
      else yield flow
    waiting = later
  }
  yield* waiting
}

/** Sorts the longest-idle flow first. Unused flows have Infinity, so subtraction would give NaN. */
function byIdleness({ stats: a }: InstalledFlow, { stats: b }: InstalledFlow): number {
  return a.idleMs === b.idleMs ? 0 : a.idleMs > b.idleMs ? -1 : 1
}

function inheritMacs(dependencies: AdoptionDependencies, flow: InstalledFlow): void {
  if (flow.stats.idleMs >= learningLimits.macIdleMs || isRecirculated(flow.key)) return
  const { topology, sim, learning, nowMs } = dependencies
  const predicted = predictAgain(topology, flow, [], sim)
  if (predicted === undefined) simulate(topology, flow.key, sim)
  if (sim.looped || !covers(flow.mask, (predicted ?? sim).mask)) return
  learning.commit(sim, Math.floor(nowMs - flow.stats.idleMs), '')
}

/**
 * Restores the connections whose original direction a flow shows. Returns true if the flow is adopted
 * immediately, which is possible if it crosses no filter and so does not depend on other flows.
 */
function inheritState(dependencies: AdoptionDependencies, flow: InstalledFlow): boolean {
  const { topology, sim, nowMs } = dependencies
  if (isRecirculated(flow.key) || recirculates(flow.actions ?? [])) return false
  if (flow.guard !== undefined) return false
  sim.context.preferred = preferredBy(flow.actions ?? [])
  // An agent without NAT in the datapath installed a flow for each connection.
  sim.simulatesFullPath = true
  const isRight = agrees(dependencies, flow)
  sim.simulatesFullPath = false
  if (isRight && sim.delivered) commitState(topology.state, sim.effects, lastUseOf(flow, nowMs))
  sim.context.preferred = undefined
  return (
    isRight &&
    sim.context.zone === undefined &&
    !sim.substitutesForDatapath &&
    take(dependencies, flow)
  )
}

function preferredBy(actions: readonly Action[]): Preferred {
  const preferred: { -readonly [K in keyof Preferred]: Preferred[K] } = {}
  for (const action of actions) {
    if (action.kind === 'setIpSrc') preferred.src = action.address
    if (action.kind === 'setIpDst') preferred.dst = action.address
    if (action.kind === 'setIpv6Src') preferred.src6 = action.address
    if (action.kind === 'setIpv6Dst') preferred.dst6 = action.address
    if (action.kind === 'setTpSrc') preferred.srcPort = action.port
    if (action.kind === 'setTpDst') preferred.dstPort = action.port
  }
  return preferred
}

/** Returns whether a simulation has the flow's actions and stays within its mask. */
function agrees(
  dependencies: AdoptionDependencies,
  { key, mask, actions }: InstalledFlow,
): boolean {
  const { sim } = dependencies
  if (actions === undefined) return false
  const outcome = simulateKnowing(dependencies, key, actions)
  if ((outcome !== 'forward' && outcome !== 'drop') || sim.context.unkeyed) return false
  const wanted = outcome === 'drop' ? [] : flowActions(sim)
  return covers(mask, sim.mask) && equalLists(actions, wanted)
}

/** Adopts a flow if it is still correct. Returns whether it was adopted. */
function judge(dependencies: AdoptionDependencies, flow: InstalledFlow): boolean {
  const { topology, sim } = dependencies
  if (flow.guard !== undefined)
    simulateKnowing(dependencies, sampleOf(flow.key, flow.mask, flow.guard), flow.actions ?? [])
  const predicted = predictAgain(topology, flow, flow.actions ?? [], sim)
  if (predicted !== undefined) {
    const { mask, guard, actions } = predicted
    const isWithin = covers(flow.mask, mask) && coversGuard(flow.guard, guard)
    const isRight = isWithin && actions !== undefined && equalLists(flow.actions ?? [], actions)
    return isRight && take(dependencies, flow, predicted)
  }
  return agrees(dependencies, flow) && take(dependencies, flow)
}

/** Adopts the flow that was just simulated, if there is room. */
function take(
  { sim, flows, denials, nowMs }: AdoptionDependencies,
  flow: InstalledFlow,
  predicted?: Prediction,
): boolean {
  if (flows.table.size >= flows.limit) return false
  const { key, mask, guard, actions = [] } = flow
  const tags = predicted?.tags ?? sim.tags.slice(0, sim.tagCount)
  const basis = { tags, tagCount: tags.length, sources: sim.sources, endsMs: undefined }
  const taken = flows.take(flow.id, { key, mask, guard, actions, ...basis }, lastUseOf(flow, nowMs))
  denials.inherit(taken, flow, sim)
  return true
}

/** The age of a flow that has carried no packet is unknown, so it counts as new. */
function lastUseOf({ stats }: InstalledFlow, nowMs: number): number {
  return Math.floor(nowMs - (Number.isFinite(stats.idleMs) ? stats.idleMs : 0))
}

/** Simulates a key. If a next hop is unresolved, learns it from the flow's actions and simulates again. */
function simulateKnowing(
  { topology, sim, learning, nowMs }: AdoptionDependencies,
  key: FlowKey,
  actions: readonly Action[],
): OutcomeKind {
  const outcome = simulate(topology, key, sim)
  const { missing } = sim
  if (outcome !== 'park' || missing === undefined) return outcome
  const mac = macToward(missing, actions)
  if (mac === undefined) return outcome
  learning.inherit(missing.port, missing.address, mac, nowMs)
  return simulate(topology, key, sim)
}

function macToward({ port }: Missing, actions: readonly Action[]): number | undefined {
  for (const action of actions)
    if (action.kind === 'setEth' && action.src === port.mac) return action.dst
  return undefined
}

function equalLists(a: readonly Action[], b: readonly Action[]): boolean {
  return a.length === b.length && a.every((action, at) => equalActions(action, b[at]))
}

function equalActions(a: Action, b: Action | undefined): boolean {
  if (b === undefined || a.kind !== b.kind) return false
  if (a.kind === 'output' && b.kind === 'output') return a.port === b.port
  if (a.kind === 'track' && b.kind === 'track') return isDeepStrictEqual(a, b)
  if (a.kind === 'ct' && b.kind === 'ct') return formatCt(a) === formatCt(b)
  if (a.kind === 'checkPacketLength' && b.kind === 'checkPacketLength')
    return (
      a.length === b.length &&
      equalLists(a.greater, b.greater) &&
      equalLists(a.lessEqual, b.lessEqual)
    )
  return Object.entries(a).every(([name, value]) => Reflect.get(b, name) === value)
}
