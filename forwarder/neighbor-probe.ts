/**
 * A neighbour's next question. A station that asked for a MAC address by broadcast and was answered
 * asks again by unicast after a while (RFC 1122 section 2.3.2.1 (2); Linux after some 20 to 50 s,
 * when nothing else tells that the neighbour lives), and takes its absence for three seconds as the
 * neighbour's death. The flow for that is made with the first answer, so that an agent that is away
 * just then costs nobody a neighbour.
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

/** The key of the question to come; undefined when the simulation answered no broadcast by ARP. */
export function probeOf(key: FlowKey, { work }: Simulation): FlowKey | undefined {
  if (
    etherType(key) !== etherTypeArp ||
    key[ethDstHighWord] !== 0xffff ||
    ethDstLow(key) !== 0xffff_ffff
  )
    return undefined
  const isAnswered = opOf(key) === arpRequest && opOf(work) === arpReply
  // Address 0.0.0.0 asks whether an address is free, and not again.
  if (!isAnswered || ipSrc(key) === 0) return undefined
  const probe = key.slice()
  probe[ethDstHighWord] = word(work, ethSrcHighWord)
  probe[ethDstLowWord] = ethSrcLow(work)
  return probe
}

function opOf(key: FlowKey): number {
  return arpOp(key)
}
