/** Source port selection for an SNAT address that other hosts also use. */
import type { HeldPorts, PortChoice, PortsAsked } from '../state/snat-ports.ts'
import type { Zone } from '../state/zones.ts'
import { natSharesTag } from '../table/tag.ts'
import type { Simulation } from './simulation.ts'

/** Reused for each query to avoid allocation. */
const asked: PortsAsked = { ruleFirst: 0, ruleLast: 0, first: 0, last: 0 }

/** Returns this host's ports from `first` to `last` within a rule's range, or undefined if it may use all of them. */
export function sharedPorts(
  sim: Simulation,
  zone: Zone,
  rule: { readonly firstPort: number; readonly lastPort: number },
  first: number,
  last: number,
): PortChoice | undefined {
  // The port of an adopted flow has already been allocated, possibly by another host.
  if (sim.context.preferred !== undefined) return undefined
  asked.ruleFirst = rule.firstPort
  asked.ruleLast = rule.lastPort
  asked.first = first
  asked.last = last
  const choice = zone.state.ports?.choiceOf(zone, asked)
  if (choice !== undefined) sim.choices.add(sim, natSharesTag)
  if (choice?.held?.size === 0) want(sim, choice.held)
  return choice
}

/** Returns the port for try number `at`, and requests more ports if the random draws have failed. */
export function heldPortAt(sim: Simulation, held: HeldPorts, hash: number, at: number): number {
  if (at === held.draws) want(sim, held)
  return held.portAt(hash, at)
}

function want(sim: Simulation, held: HeldPorts): void {
  if (sim.effects.includes(held.want)) return
  sim.effects.push(held.want)
  // A packet that waits for flow state also resumes when ports arrive.
  sim.context.missed.push(natSharesTag)
}
