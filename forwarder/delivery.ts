/**
 * Packet processing: each packet is simulated and then forwarded, dropped, parked or replied to. Effects are
 * committed only here. Follow-up work, such as generated and resumed packets, is queued, so that no
 * simulation interrupts another.
 */

import type { Upcall } from '../datapath/datapath.ts'
import type { Action } from '../packet/action.ts'
import { isHandshake } from '../packet/connection.ts'
import { type FlowKey, isRecirculated } from '../packet/flow-key.ts'
import { mayFragment } from '../packet/fragment.ts'
import { inPort } from '../packet/key-fields.ts'
import { buildAbort, buildRejection } from '../packet/reject.ts'
import type { Problem } from '../problems/index.ts'
import type { VirtualPort, VirtualRouterPort, VirtualTrace } from '../simulator/device/device.ts'
import { simulate, simulateAgain, simulateRecirculated } from '../simulator/simulate.ts'
import { type AnyAddress, natSharesTag, type Tag } from '../simulator/table/tag.ts'
import { stayHere } from '../simulator/tunnel/tunnel.ts'
import { empty } from '../simulator/walk/action-lists.ts'
import type { Missing, OutcomeKind } from '../simulator/walk/outcome.ts'
import { valueAt } from '../values/lookup.ts'
import { takeDue } from './announcement.ts'
import { commitState, leavesState } from './commit.ts'
import { Executor } from './executor.ts'
import { actionsOf, branches, flowActions, lengthOf, limitLength } from './flow/actions.ts'
import type { Flow } from './flow/table.ts'
import { probeOf } from './neighbor-probe.ts'
import { Denials, isTcpOpening, mayOpen, type Noted, reasonOf } from './observe/denials.ts'
import { Drops } from './observe/drops.ts'
import { traceText } from './observe/trace.ts'
import {
  asReceived,
  type DeliveryCounters,
  type DeliveryDependencies,
  generatedPacket,
  type PacketContext,
  parkedOf,
  type WalkStart,
} from './packet-context.ts'
import { type ParkedPacket, Parking, type Resolution } from './parking.ts'
import { Widening } from './prepare/widen.ts'
import { RejectionFloods } from './rejection-floods.ts'
import { frameWith, ReplyCheck } from './reply-check.ts'
import { isReplyEffect, Responder } from './responder.ts'
import { StateWaiting } from './state-wait.ts'
import { isStateKey } from './sync/link.ts'
import { Inspector } from './tls/inspector.ts'
import { restoreMacs, untranslate } from './untranslate.ts'

/** The limits of packet processing. */
export const limits = {
  /** The number of queued follow-up packets. */
  queued: 1024,
  /** The lifetime of the drop flow for packets whose replies are rate-limited. */
  rateLimitedMs: 1_000,
} as const

/** The result of a simulation. With `await`, the packet must wait for flow state. */
type Outcome = OutcomeKind | 'await'

/** Processes upcalls and the packets that the agent generates. */
export class Delivery {
  readonly parking = new Parking()
  readonly waiting = new StateWaiting()
  readonly denials: Denials
  readonly tls: Inspector
  readonly floods = new RejectionFloods()
  readonly #dependencies: DeliveryDependencies
  readonly #responder = new Responder()
  readonly #queue: (() => void)[] = []
  /** The tags of the most recent flow state change. */
  readonly #changed: Tag[] = []
  readonly #drops = new Drops()
  #packets = 0
  #simulations = 0
  readonly #executor: Executor
  readonly #replies: ReplyCheck
  /** Undefined if the datapath has no guards. */
  readonly #widening: Widening | undefined

  constructor(dependencies: DeliveryDependencies) {
    const { datapath, topology, flows, sim, now, portLimit } = dependencies
    this.#dependencies = dependencies
    this.denials = new Denials(datapath, topology, flows, dependencies.points)
    const invalidate = (tags: readonly Tag[]) => flows.invalidate(tags)
    this.tls = new Inspector({ datapath, topology, now, invalidate, portLimit })
    this.#widening = datapath.capabilities.guard ? new Widening(topology) : undefined
    this.#executor = new Executor(datapath)
    this.#replies = new ReplyCheck(datapath, topology)
    sim.isTrackedReply = (zone, mark, header = sim.key) => {
      const frame = frameWith(sim, header)
      return frame !== undefined && datapath.connections?.verdict(frame, zone, mark) === 'reply'
    }
  }

  get counters(): DeliveryCounters {
    return {
      packets: this.#packets,
      simulations: this.#simulations,
      parked: this.parking.count,
      awaited: this.waiting.count,
      drops: this.#drops.byLabel,
      dropsByCode: this.#drops.byCode,
      executeFailures: this.#executor.failures,
      ...this.#responder.counters,
    }
  }

  /** The current shortage of NAT ports or flow state entries, if any. */
  get problem(): Problem | undefined {
    return this.#drops.problem(this.#dependencies.now(), this.#dependencies.blocks.shortage)
  }

  /** Processes an upcall. */
  receive({ reason, packet, key, offload, keyComplete }: Upcall): void {
    this.#packets++
    if (packet.length < 14) {
      this.#drops.count('malformed-frame')
      return
    }
    const { topology, flows, states } = this.#dependencies
    if (isStateKey(key)) {
      states.receive(key, packet)
      return
    }
    // A packet from a `userspace` action has already been through the flow's actions.
    const ready = keyComplete && reason === 'miss' ? flows.recentActions(key) : undefined
    if (ready !== undefined) {
      this.#executor.execute(packet, offload, inPort(key), ready)
      return
    }
    // A recirculated packet starts at its waypoint, regardless of its ingress port.
    const start = isRecirculated(key) ? '' : topology.ingressOf(key)?.id
    const outcome = this.#simulate(packet, key, asReceived)
    const generated = false
    const installable = keyComplete
    const endsMs = undefined
    const current = { packet, offload, key, start, generated, installable, endsMs }
    this.#settle(this.#inspect(outcome, current, asReceived), current)
    if (this.#queue.length > 0) this.#runQueue()
  }

  /** Removes the flows that depend on the tags, and resumes the packets that wait for them. */
  invalidate(tags: readonly Tag[]): void {
    this.#follow(tags)
    this.#runQueue()
  }

  /** Retries all parked packets after a topology change. */
  retryParked(): void {
    this.#resume(this.parking.releaseAll())
    this.#runQueue()
  }

  /** Retries the packets that wait for flow state, once no further state is expected. */
  retryAwaiting(): void {
    this.#resume(this.waiting.releaseAll())
    this.#runQueue()
  }

  /** Returns the time of the next timer, or Infinity if no packet is waiting. */
  nextMs(): number {
    return Math.min(this.parking.nextMs(), this.waiting.nextMs())
  }

  /** Repeats address resolution requests and expires waiting packets. */
  tick(nowMs: number): void {
    for (const [resolution, parked] of this.parking.expired(nowMs)) this.#giveUp(resolution, parked)
    for (const resolution of this.parking.due(nowMs)) this.#resolve(resolution)
    this.#resume(this.waiting.expired(nowMs))
    this.#runQueue()
  }

  /** Sends one ARP request or neighbor solicitation. */
  resolve(port: VirtualRouterPort, address: AnyAddress): void {
    const frame = this.#responder.resolutionRequest(port, address)
    if (frame !== undefined) this.send(port.id, frame)
  }

  /** Queues a generated frame for output through a port. */
  send(port: string, frame: Uint8Array): void {
    this.#enqueue(() => this.#sendFrom(port, frame))
  }

  /** Sends the router advertisements that are due. */
  announce(nowMs: number): void {
    for (const port of takeDue(this.#dependencies.topology.ports.values(), nowMs)) {
      const frame = this.#responder.announce(port)
      const send = () => frame && this.#sendFrom(port.id, frame)
      this.#enqueue(() => stayHere(this.#dependencies.sim, send))
    }
    this.#runQueue()
  }

  #runQueue(): void {
    for (let next = this.#queue.shift(); next !== undefined; next = this.#queue.shift()) next()
  }

  #enqueue(work: () => void): void {
    if (this.#queue.length < limits.queued) this.#queue.push(work)
    else this.#drops.count('queue-full')
  }

  /** Simulates a packet. It is simulated again if the first pass learned something that affects it. */
  #simulate(packet: Uint8Array, key: FlowKey, from: WalkStart): Outcome {
    const { sim, learning, states, now } = this.#dependencies
    this.#simulations++
    sim.context.packet = packet
    let outcome = this.#run(key, from)
    if (sim.effects.length > 0) this.#dependencies.blocks.requestWanted(sim, now())
    if (from.mayWait === true && states.mustWait(sim)) {
      sim.context.packet = undefined
      return 'await'
    }
    const traced = sim.traces.length === 0 ? undefined : sim.traces.slice()
    if (traced !== undefined) {
      sim.steps = []
      outcome = this.#run(key, from)
    }
    if (!sim.looped && (sim.effects.length > 0 || sim.sources.length > 0)) {
      const entrance = (from.port ?? this.#dependencies.topology.ingressOf(key))?.id ?? ''
      const tags = learning.commit(sim, now(), entrance)
      if (tags.length > 0) {
        this.#follow(tags)
        this.#simulations++
        outcome = this.#run(key, from)
      }
      this.#commitState(outcome)
      if (outcome === 'consumed' || (outcome === 'forward' && sim.delivered))
        states.replicate(sim, entrance)
    }
    if (traced !== undefined) this.#recordTraces(traced)
    sim.context.packet = undefined
    return outcome
  }

  /** Runs one simulation, from the ingress port or from `port`. */
  #run(key: FlowKey, { port, generated, unreachable }: WalkStart): OutcomeKind {
    const { sim, topology } = this.#dependencies
    if (isRecirculated(key)) return simulateRecirculated(topology, key, unreachable, sim)
    if (port === undefined) return simulate(topology, key, sim)
    return simulateAgain(topology, port, generated === true, key, unreachable, sim)
  }

  /** Commits new flow state if the packet is forwarded or replied to. */
  #commitState(outcome: OutcomeKind): void {
    const { sim, topology, now } = this.#dependencies
    if (!leavesState(sim, outcome)) return
    empty(this.#changed)
    const tags = commitState(topology.state, sim.effects, now(), this.#changed)
    sim.choices.settle(sim)
    if (tags.length > 0) this.#follow(tags)
  }

  #follow(tags: readonly Tag[]): void {
    this.#dependencies.flows.invalidate(tags)
    if (this.parking.count + this.waiting.count === 0) return
    for (const tag of tags) this.#resume(this.parking.release(tag))
    this.#resume(this.waiting.release(tags))
  }

  /** Lets the inspector read a packet that is about to leave. Returns undefined if it has dealt with the packet. */
  #inspect(outcome: Outcome, current: PacketContext, from: WalkStart): Outcome | undefined {
    const { sim } = this.#dependencies
    const { inspection } = sim
    if (inspection === undefined || (outcome !== 'forward' && outcome !== 'consumed'))
      return outcome
    const decision = this.tls.inspect(inspection, current, sim.isObserved)
    if (decision.kind === 'pass') return outcome
    if (decision.kind === 'verified') {
      if (decision.clientKey !== undefined) this.#installAhead(decision.clientKey)
      return this.#simulate(current.packet, current.key, from)
    }
    const { reason, toServer, toClient } = decision
    this.#drops.count(reason)
    if (toServer !== undefined)
      this.#executor.forward(sim, { ...current, packet: toServer, offload: undefined })
    if (toClient !== undefined) this.send(inspection.port.id, toClient)
    return undefined
  }

  #settle(outcome: Outcome | undefined, current: PacketContext): void {
    const { sim } = this.#dependencies
    switch (outcome) {
      case 'park':
        this.#park(sim.missing, current)
        return
      case 'await':
        this.#await(current)
        return
      case 'consumed':
        this.#sendReplies(current)
        return
      case 'drop':
        if (this.#awaitPorts(current)) return
        this.#drops.countSimulated(sim)
        this.#drops.noteShortage(sim, this.#dependencies.now())
        this.#installDenying(current)
        return
      case 'forward': {
        if (!sim.delivered) this.#drops.countSimulated(sim)
        if (sim.check !== undefined && !this.#isReply(current)) {
          this.#denyNonReply(current)
          return
        }
        this.#dependencies.flows.resolvedUse?.notePacket(current.key)
        const isLong =
          sim.lengthMax !== 0 && lengthOf(current.packet, current.offload) > sim.lengthMax
        // The packet is normally sent before the flow is installed, to reduce latency. A handshake is the
        // exception, because data follows immediately. Without the flow, that data would queue here and a
        // reset could overtake it.
        const isFlowFirst = isHandshake(current.key)
        if (isFlowFirst) this.#installForwarding(current)
        if (!isLong) this.#executor.forward(sim, current)
        if (!isFlowFirst) this.#installForwarding(current)
        if (isLong) this.#settleLong(current)
        if (current.installable && !isRecirculated(current.key)) this.#expectProbe(current.key)
      }
    }
  }

  /** Returns whether the packet passes its reply checks. */
  #isReply({ packet, key }: PacketContext): boolean {
    const { sim } = this.#dependencies
    const rewritten = sim.context.quotes.rewrite(packet)
    return this.#replies.passes(packet, rewritten, inPort(key), actionsOf(sim))
  }

  /** Handles a packet that failed a reply check. Other packets with the same key may still be replies. */
  #denyNonReply(current: PacketContext): void {
    const { sim, now } = this.#dependencies
    sim.observedBy = undefined
    this.#drops.count(reasonOf(sim))
    this.#resetRevoked(current)
    // A late reply is not reported as denied traffic, and the agent itself counts the packets that it rejects.
    if (!mayOpen(current.key)) {
      if (current.installable && !sim.context.unkeyed)
        this.#install(current.key, flowActions(sim), undefined)
    } else if (sim.rejection === undefined) this.#installDenying(current)
    else if (!current.generated) this.denials.note(current.key, sim, now())
    if (sim.rejection === undefined) return
    const reply = this.#responder.reply(
      sim.rejection,
      this.#untranslated(current, sim.rejection.port),
      now(),
    )
    if (reply.kind === 'frame') this.send(sim.rejection.port.id, reply.frame)
    else this.#follow(this.floods.count(sim.rejection.port.zone, now()))
  }

  /** Resets both ends of a connection whose entry was removed. A client that only reads would never notice. */
  #resetRevoked({ packet, start }: PacketContext): void {
    const { revoked } = this.#replies
    const toClient = revoked && buildAbort(revoked.frame)
    if (revoked === undefined || toClient === undefined) return
    this.send(revoked.port, toClient)
    const toServer = buildRejection(packet)
    if (start && toServer !== undefined) this.send(start, toServer)
  }

  /**
   * Handles a packet that exceeds an MTU on its path. It is simulated again with its length, so that it is
   * fragmented or causes an ICMP error.
   */
  #settleLong(current: PacketContext): void {
    const { sim, topology, now } = this.#dependencies
    const port = valueAt(topology.ports, current.start)
    if (port === undefined && !isRecirculated(current.key)) return
    const { tagCount } = sim
    const flow = { mask: sim.mask, tags: sim.tags.slice(0, tagCount), tagCount }
    const actions = limitLength(sim.actions.slice(0, sim.actionCount), sim.lengthMax, [])
    sim.length = lengthOf(current.packet, current.offload)
    sim.mayFragment = mayFragment(current.packet)
    sim.context.packet = current.packet
    const outcome = this.#run(current.key, { port, generated: current.generated })
    if (outcome === 'consumed') {
      const isRateLimited = this.#sendReplies({ ...current, installable: false })
      // While errors are rate-limited, the kernel drops only the oversized packets.
      if (isRateLimited && current.installable && !sim.context.unkeyed) {
        const endsMs = now() + limits.rateLimitedMs
        const { key } = current
        this.#dependencies.flows.install({ key, ...flow, actions, sources: noSources, endsMs })
      }
    } else if (outcome === 'forward') this.#executor.forward(sim, current)
    else this.#drops.countSimulated(sim)
    sim.length = 0
    sim.mayFragment = false
    sim.context.packet = undefined
  }

  /** Stores the trace of a packet for the trace requests that match it. */
  #recordTraces(traces: readonly VirtualTrace[]): void {
    const { sim, topology } = this.#dependencies
    const text = traceText(sim)
    sim.steps = undefined
    for (const trace of traces)
      this.#follow(topology.traces.record(trace, text, this.#dependencies.now(), topology))
  }

  #install(key: FlowKey, actions: readonly Action[], endsMs: number | undefined): Flow | undefined {
    const { sim, flows } = this.#dependencies
    const { mask, tags, tagCount, sources } = sim
    return flows.install({ key, mask, actions, tags, tagCount, sources, endsMs })
  }

  #installForwarding(current: PacketContext): void {
    const { sim } = this.#dependencies
    const { key, installable } = current
    // The flow of a reply without ACK, such as a reset, would also drop denied SYNs, and nothing would count them.
    if (sim.check !== undefined && isTcpOpening(key, sim.mask)) return
    const hasFlow = installable && !sim.context.unkeyed
    const wide = hasFlow ? this.#widening?.flowFor(key, sim) : undefined
    if (wide !== undefined && this.#dependencies.flows.install(wide) !== undefined) return
    if (sim.isObserved) this.#installDenying(current, 'rule-observed')
    else if (hasFlow) this.#install(key, flowActions(sim), undefined)
  }

  /** Records a denied packet and installs a flow that counts the following ones. */
  #installDenying(current: PacketContext, reason?: 'rule-observed'): void {
    const { sim, now } = this.#dependencies
    const noted = current.generated ? undefined : this.denials.note(current.key, sim, now(), reason)
    if (!current.installable || sim.context.unkeyed) return
    const actions = sim.outcome === 'drop' ? [] : flowActions(sim)
    const flow = this.#install(current.key, actions, noted?.endsMs)
    if (noted !== undefined) this.denials.follow(noted, flow)
  }

  /** Installs a flow in advance for the unicast ARP request with which the neighbor will refresh its entry. */
  #expectProbe(key: FlowKey): void {
    const probe = probeOf(key, this.#dependencies.sim)
    if (probe !== undefined) this.#installAhead(probe)
  }

  /** Installs the flow of a packet that is expected soon. */
  #installAhead(key: FlowKey): void {
    const { sim } = this.#dependencies
    this.#simulations++
    const outcome = this.#run(key, asReceived)
    // Nothing may be learned from a packet that has not arrived yet.
    const isPlain = sim.effects.every(({ kind }) => kind === 'learnNeighbor')
    if (outcome !== 'forward' || !isPlain || sim.context.unkeyed) return
    this.#install(key, flowActions(sim), undefined)
  }

  #park(missing: Missing | undefined, current: PacketContext): void {
    if (missing === undefined || current.start === undefined) return
    const nowMs = this.#dependencies.now()
    const result = this.parking.park(missing, parkedOf(current, current.start, nowMs), nowMs)
    if (result === 'full') this.#drops.count('neighbor-queue-full')
    else if (result !== 'asked') this.#resolve(result)
  }

  /** Queues a packet until flow state arrives. If the queue is full, the packet is processed without it. */
  #await(current: PacketContext): void {
    const { sim, states, now } = this.#dependencies
    const parked = { ...parkedOf(current, current.start ?? '', now()), hasWaited: true }
    // New source ports must not end the wait during a transfer, which may still bring the packet's connection.
    const tags = sim.context.missed.filter((tag) => tag !== natSharesTag || !states.isExpecting)
    if (!this.waiting.add(parked, tags, states.waitEndMs(now()))) this.#resume([parked])
  }

  /** Queues a packet that found no source port, if a port block is about to arrive. */
  #awaitPorts(current: PacketContext): boolean {
    const { sim, blocks, now } = this.#dependencies
    const endMs = blocks.waitEndMs(sim, current.endsMs, this.waiting.count, now())
    if (endMs === undefined) return false
    return this.waiting.add(parkedOf(current, current.start ?? '', now()), [natSharesTag], endMs)
  }

  /** Sends the generated replies and any other copies of a flood. Returns whether a reply was rate-limited. */
  #sendReplies(current: PacketContext): boolean {
    const { sim, now } = this.#dependencies
    const actions = sim.actions.slice(0, sim.actionCount)
    let isRateLimited = false
    let noted: Noted | undefined
    for (const effect of sim.effects) {
      if (!isReplyEffect(effect)) continue
      if ('reason' in effect) {
        this.#drops.count(effect.reason)
        if (!current.generated) noted ??= this.denials.note(current.key, sim, now(), effect.reason)
      }
      const reply = this.#responder.reply(effect, this.#untranslated(current, effect.port), now())
      if (reply.kind === 'rateLimited') isRateLimited = true
      if (reply.kind !== 'frame') continue
      if (effect.kind === 'dhcp') this.#sendPastChains(effect.port, reply.frame)
      else this.send(effect.port.id, reply.frame)
    }
    // A temporary flow lets the kernel absorb a storm of packets that get no reply.
    if (isRateLimited && current.installable && !sim.context.unkeyed) {
      const flow = this.#install(current.key, actions, now() + limits.rateLimitedMs)
      if (noted !== undefined) this.denials.follow(noted, flow)
    }
    for (const list of branches(actions))
      this.#executor.execute(current.packet, current.offload, inPort(current.key), list)
    return isRateLimited
  }

  /**
   * Reverses the datapath's load balancing for an error that leaves through the same port, where nothing else
   * would.
   */
  #untranslated({ packet }: PacketContext, port: VirtualPort): Uint8Array {
    const { sim, datapath } = this.#dependencies
    if (sim.balancedAt?.port !== port.id || port.kind !== 'router') return packet
    return restoreMacs(untranslate(datapath.connections, packet, sim.balancedAt.zones), port)
  }

  #resolve(resolution: Resolution): void {
    const port = this.#dependencies.topology.ports.get(resolution.port)
    if (port?.kind === 'router') this.resolve(port, resolution.address)
  }

  /** Sends a DHCP reply that bypasses the port's chains, as the request did. */
  #sendPastChains({ output, vtep, peer }: VirtualPort, frame: Uint8Array): void {
    const back = vtep ? [vtep.tunnel, vtep.output] : output ? [output] : []
    const linked = peer && generatedPacket(frame, peer.id, this.#dependencies.now())
    if (linked === undefined) this.#executor.execute(frame, undefined, 0, back)
    // On an interior port, the peer receives the frame.
    else
      this.#enqueue(() => this.#walk({ ...linked, generated: false, hasWaited: true }, undefined))
  }

  #sendFrom(start: string, frame: Uint8Array): void {
    const parked = generatedPacket(frame, start, this.#dependencies.now())
    if (parked !== undefined) this.#walk(parked, undefined)
  }

  #resume(released: readonly ParkedPacket[]): void {
    for (const parked of released) this.#enqueue(() => this.#walk(parked, undefined))
  }

  #giveUp({ port: id, address, tag }: Resolution, parked: ParkedPacket): void {
    const port = this.#dependencies.topology.ports.get(id)
    if (port?.kind === 'router') this.#walk(parked, { port, address, tag })
  }

  #walk(parked: ParkedPacket, unreachable: Missing | undefined): void {
    const { topology } = this.#dependencies
    const { key, generated } = parked
    const port = topology.ports.get(parked.start)
    if (port === undefined && parked.start !== '') {
      this.#drops.count('port-deleted')
      return
    }
    const mayWait = !generated && parked.hasWaited !== true
    const from = { port, generated, unreachable, mayWait }
    const outcome = this.#simulate(parked.packet, key, from)
    // The port may have lost its vport in the meantime, in which case the key no longer identifies it.
    const isCurrent = isRecirculated(key) ? inPort(key) !== 0 : topology.ingressOf(key) === port
    const installable = !generated && unreachable === undefined && isCurrent
    const current = { ...parked, installable }
    this.#settle(this.#inspect(outcome, current, from), current)
  }
}

const noSources: readonly never[] = []
