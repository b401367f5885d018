/**
 * Prediction of unicast ARP probes. A node that has resolved an address by broadcast later refreshes it by
 * unicast (RFC 1122 section 2.3.2.1). Linux does so after 20 to 50 seconds without other confirmation, and
 * discards the neighbor if no reply arrives within three seconds. The flow for that probe is installed with
 * the first reply, so an agent outage does not break the neighbor entry.
 */

import { arpReply, arpRequest } from '../packet/arp.ts'
import { etherTypeArp } from '../packet/extract.ts'
import { type FlowKey, word } from '../packet/flow-key.ts'
import {
  arpOp,
  ethDstHighWord,
  ethDstLow,
  ethDstLowWord,
  etherType,
  ethSrcHighWord,
  ethSrcLow,
  ipSrc,
} from '../packet/key-fields.ts'
import type { Simulation } from '../simulator/walk/simulation.ts'

/** Returns the key of the expected probe, or undefined unless the simulation replied to a broadcast ARP request. */
export function probeOf(key: FlowKey, { work }: Simulation): FlowKey | undefined {
  if (
    etherType(key) !== etherTypeArp ||
    key[ethDstHighWord] !== 0xffff ||
    ethDstLow(key) !== 0xffff_ffff
  )
    return undefined
  const isAnswered = opOf(key) === arpRequest && opOf(work) === arpReply
  // A duplicate address check from 0.0.0.0 is not repeated.
  if (!isAnswered || ipSrc(key) === 0) return undefined
  const probe = key.slice()
  probe[ethDstHighWord] = word(work, ethSrcHighWord)
  probe[ethDstLowWord] = ethSrcLow(work)
  return probe
}

function opOf(key: FlowKey): number {
  return arpOp(key)
}
