/**
 * Packets in hand that only pass if they answer a connection that the datapath tracks. It would look
 * itself, but not say what it found: who is refused must be told, and answers to what earlier rules
 * had let pass are looked at by today's.
 */

import type { Datapath } from '../datapath/datapath.ts'
import type { Action } from '../packet/action.ts'
import { applyActions, type Surroundings } from '../packet/apply.ts'
import { extractKey } from '../packet/extract.ts'
import { createKey, type FlowKey } from '../packet/flow-key.ts'
import { ethDstHighWord, vlanWord } from '../packet/key-fields.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import { allowsQuestion } from '../simulator/tracked.ts'
import { Simulation } from '../simulator/walk/simulation.ts'

export class ReplyCheck {
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  /** Its own, since another walk is under way. */
  readonly #sim = new Simulation()

  constructor(datapath: Datapath, topology: VirtualTopology) {
    this.#datapath = datapath
    this.#topology = topology
  }

  /**
   * Whether a packet passes all checks among its actions. `rewritten` is the packet as it is sent:
   * where NAT has changed what no action can, that has other bytes.
   */
  passes(
    packet: Uint8Array,
    rewritten: Uint8Array,
    inPort: number,
    actions: readonly Action[],
  ): boolean {
    if (!actions.some(isCheck)) return true
    let isRight = true
    const [first, rest] = splitTracking(actions)
    const delivered = () => applyActions(rewritten, rest)[0]?.frame
    const track: Surroundings['track'] = (frame, action) => {
      if (action.kind === 'checkReply') isRight &&= this.#isAnswer(frame, delivered, inPort, action)
      return isRight ? 'pass' : 'drop'
    }
    applyActions(packet, first, { track })
    if (isRight) applyActions(rewritten, rest, { track })
    return isRight
  }

  /** `delivered` is the frame as it reaches its receiver. */
  #isAnswer(
    frame: Uint8Array,
    delivered: () => Uint8Array | undefined,
    inPort: number,
    { zone, mark }: Extract<Action, { kind: 'checkReply' }>,
  ): boolean {
    const { connections } = this.#datapath
    const verdict = connections?.verdict(frame, zone, mark)
    if (verdict !== 'stale') return verdict === 'reply'
    const port = this.#topology.ports.get(this.#topology.zones.ofDatapath(zone)?.zone.id ?? '')
    const key = createKey()
    if (port === undefined || !extractKey(frame, inPort, key)) return false
    const isSender = port.vport === inPort
    // Over a router it has other MAC addresses than at the port that has asked.
    if (!isSender) copyMacs(delivered() ?? frame, key)
    if (!allowsQuestion(this.#sim, port, key, isSender)) return false
    connections?.remark(frame, zone, mark)
    return true
  }
}

/** What is to be done to the packet as it has come, and all after that. */
export function splitTracking(
  actions: readonly Action[],
): readonly [readonly Action[], readonly Action[]] {
  const isFirst = ({ kind }: Action) =>
    kind === 'track' || kind === 'checkReply' || kind === 'meter'
  const at = actions.findIndex((action) => !isFirst(action))
  return [actions.slice(0, at), actions.slice(at)]
}

function copyMacs(frame: Uint8Array, to: FlowKey): void {
  const key = createKey()
  extractKey(frame, 0, key)
  to.set(key.subarray(ethDstHighWord, vlanWord), ethDstHighWord)
}

function isCheck({ kind }: Action): boolean {
  return kind === 'checkReply'
}
