/**
 * The chains of an uplink with NAT in the datapath. All packets of an uplink cross this host. A connection is
 * tracked in the zone of the direction in which it was opened.
 *
 *  out:  reply in zone `in`? ─── yes: also in `hairpin`, and out
 *                             └─ no: rules ▸ source NAT in `out` ▸ out
 *  in:   reply in zone `out`? ── yes: in
 *                             └─ no: rules ▸ source NAT in `hairpin` ▸ rules ▸ destination NAT in `in` ▸ in
 *
 * Replies always pass, as the rules of such chains specify. Requests are evaluated against the current rules
 * every time, so a change also affects established connections. A packet that is accepted before any stateful
 * rule needs no lookup.
 */

import { type CtAction, ctStates, type NatRange } from '../../packet/ct.ts'
import { readBits } from '../../packet/field-bits.ts'
import { fields } from '../../packet/flow-key.ts'
import { ipDst, tpDst } from '../../packet/key-fields.ts'
import { runChain } from '../chain/chain.ts'
import { isLaterFragment } from '../chain/nat-fragment.ts'
import { NatPlan } from '../chain/nat-plan.ts'
import type { VirtualChain, VirtualPort } from '../device/device.ts'
import { hasState, ownerOf, recirculate, renew } from '../recirculate.ts'
import type { Waypoint } from '../state/waypoints.ts'
import { type CtZone, ctZoneOf } from '../state/zones.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIcmp, isIcmpError, mayConnect } from '../walk/walk.ts'

type Direction = 'in' | 'out'

const translatedAtAll = ctStates.srcNat | ctStates.dstNat

/**
 * Applies one of the uplink's chains. Returns true if the packet passed, and false if it is dropped or
 * recirculated.
 */
export function passUplink(sim: Simulation, port: VirtualPort, direction: Direction): boolean {
  const plan = planBy(sim, port, direction, new NatPlan('answer'))
  if (plan === undefined) return false
  if (!plan.isWanted) return true
  const ct = lookUp(port, direction === 'in' ? 'out' : 'in')
  return recirculate(sim, port.zone, `${direction}:mayAnswer`, ct) ?? false
}

/** Continues `passUplink` after a recirculation. */
export function resumeUplink(
  sim: Simulation,
  port: VirtualPort,
  direction: Direction,
  waypoint: Waypoint,
): boolean {
  const { step, ct } = waypoint
  if (!port.zone.isInDatapath) {
    sim.drop('uplink-changed')
    return false
  }
  if (step === `${direction}:mayAnswer`) {
    if (hasState(sim, ctStates.reply))
      return (
        direction === 'in' || (translate(sim, port, direction, lookUp(port, 'hairpin')) ?? false)
      )
    if (hasState(sim, translatedAtAll)) {
      sim.drop('ct-wrong-direction')
      return false
    }
    return evaluateRequest(sim, port, direction, new NatPlan('question'))
  }
  const range = typeof ct.nat === 'object' ? ct.nat : undefined
  // An invalid packet is not translated. Flows that do not match the state need fewer masks.
  if (range?.side === 'dst' && !isLaterFragment(sim) && isTranslatedTo(sim, range)) return true
  if (range !== undefined && hasState(sim, ctStates.invalid)) {
    sim.drop('ct-invalid')
    return false
  }
  if (step === `${direction}:hairpinned`)
    return evaluateRequest(sim, port, direction, new NatPlan('hairpin'))
  if (range?.side !== 'dst' || isLaterFragment(sim)) return true
  return renew(sim, waypoint, () => translate(sim, port, direction, ct)) ?? false
}

/** Evaluates the rules for a packet that is not a reply. */
function evaluateRequest(
  sim: Simulation,
  port: VirtualPort,
  direction: Direction,
  begun: NatPlan,
): boolean {
  const plan = planBy(sim, port, direction, begun)
  if (plan === undefined) return false
  const { range } = plan
  // The rules for published ports match protocols and ports, which related ICMP errors do not have.
  const isKept =
    plan.isWanted || (direction === 'in' && (plan.phase === 'hairpin' || isIcmpError(sim)))
  // No rule checks inbound replies on untranslated connections, so those need no tracking.
  if (!isKept || (direction === 'out' && range === undefined)) return true
  const isHairpin = direction === 'in' && range?.side === 'src'
  const known = lookUp(port, isHairpin ? 'hairpin' : direction)
  const { nat: _, ...untranslated } = known
  const begins = { ...untranslated, commit: true, ...ownerOf(sim), ...(range && { nat: range }) }
  const ct = sim.context.generated || isIcmpError(sim) ? known : begins
  return (
    recirculate(sim, port.zone, `${direction}:${isHairpin ? 'hairpinned' : 'translated'}`, ct) ??
    false
  )
}

function translate(
  sim: Simulation,
  port: VirtualPort,
  direction: Direction,
  ct: CtAction,
): undefined {
  return recirculate(sim, port.zone, `${direction}:translated`, ct)
}

/**
 * Evaluates the chain to find the NAT that the datapath must apply. Returns undefined if the chain drops the
 * packet.
 */
function planBy(
  sim: Simulation,
  port: VirtualPort,
  direction: Direction,
  plan: NatPlan,
): NatPlan | undefined {
  const { context } = sim
  const chain: VirtualChain | undefined = direction === 'in' ? port.inbound : port.outbound
  if (chain === undefined) return plan
  context.begin(port.zone, sim.work)
  context.plan = plan
  context.assumed = 'forward'
  context.matchedDirection = false
  const verdict = runChain(sim, chain)
  context.plan = undefined
  context.assumed = undefined
  if (verdict !== 'accept') return undefined
  plan.isWanted ||= context.matchedDirection && mayConnect(sim)
  return plan
}

function lookUp({ zone }: VirtualPort, which: CtZone): CtAction {
  return { kind: 'ct', zone: ctZoneOf(zone, which), commit: false, nat: 'known' }
}

/** Returns whether the packet's destination is in a NAT range. */
function isTranslatedTo(sim: Simulation, range: NatRange): boolean {
  const { firstAddress, lastAddress, firstPort, lastPort } = range
  const isIpv6 = typeof firstAddress === 'bigint'
  sim.seeEthType()
  sim.seeIpDst(isIpv6 ? 128 : 32)
  const address = isIpv6 ? readBits(sim.work, fields.ipv6Dst) : ipDst(sim.work)
  if (address < firstAddress || address > lastAddress) return false
  if (lastPort === 0 || isIcmp(sim)) return true
  sim.seeTpDst()
  const port = tpDst(sim.work)
  return port >= firstPort && port <= lastPort
}
