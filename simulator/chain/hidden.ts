/**
 * Detection of hidden header fields. Filters fail closed: a chain drops a packet if its receiver could parse
 * different headers than the rules did. Conditions call these functions before they read a field.
 */

import { protoUnreadable } from '../../packet/extension.ts'
import { etherTypeIpv6, isVlanType } from '../../packet/extract.ts'
import { etherType, ipProto } from '../../packet/key-fields.ts'
import { maySplitHeader, splitsHeader } from '../../packet/split-header.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Checks for stacked VLAN tags before a rule matches the EtherType or any higher field. */
export function noteHiddenByTags(sim: Simulation): void {
  sim.seeEthType()
  if (isVlanType(etherType(sim.work))) sim.context.isHidden = true
}

/** Checks for an unreadable IPv6 header chain before a rule matches the protocol. */
export function noteHiddenProtocol(sim: Simulation): void {
  const { work, context } = sim
  if (etherType(work) !== etherTypeIpv6) return
  sim.seeLaterFragment()
  if (ipProto(work) === protoUnreadable) context.isHidden = true
  else noteSplitHeader(sim)
}

/** Checks for a split transport header before a rule matches ports. */
export function noteHiddenPorts(sim: Simulation): void {
  if (etherType(sim.work) === etherTypeIpv6) noteHiddenProtocol(sim)
  else noteSplitHeader(sim)
}

/** A rule with ports skips later fragments, but one at offset 8 can overwrite the flags of the first. */
export function noteOverlap(sim: Simulation): void {
  const { packet } = sim.context
  if (packet !== undefined && splitsHeader(packet, sim.work)) noteSplitHeader(sim)
}

/** The flow key has neither a fragment's length nor its offset. Unless the datapath checks them, the agent must. */
function noteSplitHeader({ work, context, guard }: Simulation): void {
  // The chains of an uplink only translate.
  if (!maySplitHeader(work) || context.plan !== undefined) return
  const isSplit = context.packet !== undefined && splitsHeader(context.packet, work)
  const isChecked = guard !== undefined || context.zone?.zones.checksFragments === true
  context.isHidden ||= isSplit
  context.unkeyed ||= isSplit || !isChecked
}
