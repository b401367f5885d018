/**
 * Planning of NAT in the datapath (uplink.ts). The first applicable NAT rule determines the `ct` action and
 * ends the chain.
 */

import type { NatRange } from '../../packet/ct.ts'
import { etherTypeIpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import { fragLater } from '../../packet/flow-key.ts'
import { etherType, ipFrag, ipProto, portsWord, tpSrc } from '../../packet/key-fields.ts'
import type { VirtualChain } from '../device/device.ts'
import { type CheckKind, lowPorts, type NatAction, type NatTarget } from '../device/rule.ts'
import { mayConnect, type Walk } from '../walk/walk.ts'
import { isUntranslated } from './nat-fragment.ts'

/** The result of evaluating a chain for NAT in the datapath. */
export class NatPlan {
  /**
   * `answer`: the packet may be a reply. `question`: it is a request. `hairpin`: it is a request whose source
   * is already translated.
   */
  readonly phase: 'answer' | 'question' | 'hairpin'
  /** Whether a rule depends on the packet's connection. */
  isWanted = false
  /** The translation for a new connection. */
  range: NatRange | undefined

  constructor(phase: NatPlan['phase']) {
    this.phase = phase
  }

  /** Records a NAT rule if it applies to the packet. Returns whether it does. */
  takes(sim: Walk, action: NatAction): boolean {
    const [target] = 'targets' in action ? action.targets : []
    if (target === undefined && this.phase !== 'answer') return false
    if (action.kind === 'snat' && this.phase === 'hairpin') return false
    if (!mayConnect(sim) || isUntranslated(sim)) return false
    if (
      target !== undefined &&
      (target.base !== undefined) !== (etherType(sim.work) === etherTypeIpv6)
    )
      return false
    this.isWanted = true
    const isSource = action.kind === 'snat'
    this.range =
      target && (isSource ? rangeOf('src', portClass(sim, target)) : rangeOf('dst', target))
    return true
  }
}

/** Restricts a target to the ports on the same side of `lowPorts` as the packet's source port. */
function portClass(sim: Walk, target: NatTarget): NatTarget {
  if (target.firstPort === 0 || target.firstPort >= lowPorts || target.lastPort < lowPorts)
    return target
  const protocol = ipProto(sim.work)
  const hasPort = ipFrag(sim.work) !== fragLater && (protocol === protoTcp || protocol === protoUdp)
  const isLow = hasPort && tpSrc(sim.work) < lowPorts
  if (!isLow && sim.guard?.sourcePorts !== undefined)
    sim.guard.sourcePorts.excludePorts(0, lowPorts - 1)
  else if (hasPort) sim.seeBits(portsWord, 0x1_0000 - lowPorts)
  return isLow ? { ...target, lastPort: lowPorts - 1 } : { ...target, firstPort: lowPorts }
}

/** Converts a rule's target to the range of a `ct` action. */
export function rangeOf(side: NatRange['side'], { base, ...target }: NatTarget): NatRange {
  if (base === undefined) return { side, ...target }
  const firstAddress = base
  const lastAddress = base + BigInt(target.lastAddress)
  return { side, ...target, firstAddress, lastAddress }
}

const plannedChecks: ReadonlySet<CheckKind> = new Set([
  ...(['src', 'dst', 'protocol', 'srcPorts', 'dstPorts', 'flow'] as const),
])

/**
 * Returns whether the datapath can implement a chain and its jump targets. The rules must deny nothing, match
 * only headers and direction, and have one target each.
 */
export function canPlan(chain: VirtualChain, seen = new Set<VirtualChain>()): boolean {
  if (seen.has(chain)) return true
  seen.add(chain)
  return chain.rules.every(({ checks, action }) => {
    if (!checks.every(({ kind }) => plannedChecks.has(kind))) return false
    if (action.kind === 'jump') return canPlan(action.chain, seen)
    if (action.kind === 'snat' || action.kind === 'dnat') return action.targets.length === 1
    return (
      action.kind === 'accept' || action.kind === 'reverseSnat' || action.kind === 'reverseDnat'
    )
  })
}
