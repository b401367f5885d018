/**
 * The agent's version of the datapath's reply check. The datapath does not report its result, but the agent
 * needs it to send rejections. Replies on connections that older rules accepted are also revalidated here
 * against the current rules.
 */

import type { Datapath } from '../datapath/datapath.ts'
import type { Action } from '../packet/action.ts'
import { type ActionHooks, applyActions } from '../packet/apply.ts'
import { extractKey } from '../packet/extract.ts'
import { createKey, type FlowKey } from '../packet/flow-key.ts'
import { ethDstHighWord, vlanWord } from '../packet/key-fields.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import { allowsRequest } from '../simulator/port/tracked.ts'
import { hasSameEnds, Simulation } from '../simulator/walk/simulation.ts'
import { isOfPolicy } from '../topology/policy/ids.ts'
import { valueAt } from '../values/lookup.ts'

/** Evaluates the `checkReply` actions of a packet. */
export class ReplyCheck {
  /** Set if the last packet was a server's reply, and its client's egress list no longer allows the connection. */
  revoked: { readonly port: string; readonly frame: Uint8Array } | undefined
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  /** A separate simulation, because the packet's own is still in use. */
  readonly #sim = new Simulation()

  constructor(datapath: Datapath, topology: VirtualTopology) {
    this.#datapath = datapath
    this.#topology = topology
  }

  /**
   * Returns whether a packet passes all checks in its actions. `rewritten` is the packet after NAT of the
   * ICMP payload, which no action can perform.
   */
  passes(
    packet: Uint8Array,
    rewritten: Uint8Array,
    inPort: number,
    actions: readonly Action[],
  ): boolean {
    this.revoked = undefined
    if (!actions.some(isCheck)) return true
    let isRight = true
    const [first, rest] = splitTracking(actions)
    const delivered = () => applyActions(rewritten, rest)[0]?.frame
    const track: ActionHooks['track'] = (frame, action) => {
      if (action.kind === 'checkReply') isRight &&= this.#isReply(frame, delivered, inPort, action)
      return isRight ? 'pass' : 'drop'
    }
    applyActions(packet, first, { track })
    if (isRight) applyActions(rewritten, rest, { track })
    return isRight
  }

  /** `delivered` returns the frame as its receiver gets it. */
  #isReply(
    frame: Uint8Array,
    delivered: () => Uint8Array | undefined,
    inPort: number,
    { zone, mark }: Extract<Action, { kind: 'checkReply' }>,
  ): boolean {
    const { connections } = this.#datapath
    const verdict = connections?.verdict(frame, zone, mark)
    if (verdict !== 'stale') return verdict === 'reply'
    const port = valueAt(this.#topology.ports, this.#topology.zones.ofDatapath(zone)?.zone.id)
    const key = createKey()
    if (port === undefined || !extractKey(frame, inPort, key)) return false
    const isSender = port.vport === inPort
    // A routed frame has different MAC addresses here than at the port that sent the request.
    if (!isSender) copyMacs(delivered() ?? frame, key)
    if (!allowsRequest(this.#sim, port, key, isSender)) {
      // Until a container's names are stored, its list may deny what it will allow.
      const isFinal = port.kind === 'bridge' && !port.awaitsNames
      if (isFinal && !isSender && isOfPolicy(this.#sim.deniedBy?.id ?? ''))
        this.revoked = { port: port.id, frame: delivered() ?? frame }
      return false
    }
    connections?.setMark(frame, zone, mark)
    return true
  }
}

/** Returns the simulated packet with the addresses of `header`, because a port tracks the addresses after NAT. */
export function frameWith(sim: Simulation, header: FlowKey): Uint8Array | undefined {
  const { packet, quotes } = sim.context
  if (packet === undefined || hasSameEnds(sim.key, header)) return packet
  const actions = [...sim.changes(header), { kind: 'output', port: 0 } as const]
  return applyActions(quotes.rewrite(packet), actions)[0]?.frame
}

/** Splits actions into the leading tracking and meter actions, and the rest. */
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
