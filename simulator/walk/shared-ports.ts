/** Choosing a source port of an address that other hosts translate to as well. */
import type { HeldPorts, PortChoice, PortsAsked } from '../state/snat-ports.ts'
import type { Zone } from '../state/zones.ts'
import { natSharesTag } from '../table/tag.ts'
import type { Simulation } from './simulation.ts'

/** Filled anew for each question, so that none allocates. */
const asked: PortsAsked = { ruleFirst: 0, ruleLast: 0, first: 0, last: 0 }

/**
 * This host's ports from `first` to `last`, which are of those that a rule names; undefined when it
 * may choose among all of them.
 */
export function sharedPorts(
  sim: Simulation,
  zone: Zone,
  rule: { readonly firstPort: number; readonly lastPort: number },
  first: number,
  last: number,
): PortChoice | undefined {
  // What a flow of the agent before shows was given out already, by whichever host.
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

/** The port to try at turn `at`, after all earlier ones were in use. */
export function heldPortAt(sim: Simulation, held: HeldPorts, hash: number, at: number): number {
  if (at === held.draws) want(sim, held)
  return held.portAt(hash, at)
}

function want(sim: Simulation, held: HeldPorts): void {
  if (sim.effects.includes(held.want)) return
  sim.effects.push(held.want)
  // A packet that waits for flow state goes on as soon as ports come.
  sim.context.missed.push(natSharesTag)
}
