/**
 * The state of one packet's simulation: the header as received, as rewritten by devices, and as left by the
 * actions so far, together with the mask, tags, actions and effects.
 *
 * One object is reused for all simulations. It allocates only for masks and actions that are not cached.
 *
 * Masks follow Open vSwitch: a device calls `see…` for every field that its decision reads. A rewritten field
 * is matched too, because its old value determines whether the rewrite needs an action.
 */

import type { Action } from '../../packet/action.ts'
import type { Words6 } from '../../packet/address6.ts'
import { copyKey, createKey, type FlowKey, fields, word } from '../../packet/flow-key.ts'
import {
  arpShaHighWord,
  arpShaLowWord,
  arpThaHighWord,
  arpThaLowWord,
  ethDstHigh,
  ethDstHighWord,
  ethDstLowWord,
  ethSrcHigh,
  ethSrcHighWord,
  ethSrcLow,
  ethSrcLowWord,
  flagsWord,
  ipDstWord,
  ipHeaderWord,
  ipSrcWord,
  ipTtl,
  portsWord,
  tpPorts,
  tpSrc,
  vlanWord,
} from '../../packet/key-fields.ts'
import type { VirtualChain, VirtualPort, VirtualTrace } from '../device/device.ts'
import { type Errand, errands, withErrand } from '../device/tunnel-key.ts'
import type { DropReason, LocalReason } from '../explain/reason.ts'
import type { Zone } from '../state/zones.ts'
import { ActionLists, empty } from './action-lists.ts'
import { ChainContext } from './chain-context.ts'
import { Choices } from './choices.ts'
import type { Effect } from './effect.ts'
import { limits } from './frame.ts'
import { hashConnection } from './hash.ts'
import { type Inspection, type Missing, type OutcomeKind, Redirection } from './outcome.ts'
import { pushDifferences } from './rewrite.ts'
import { Walk } from './walk.ts'

type ConnectionAction = Extract<Action, { kind: 'track' | 'checkReply' }>
type Rejection = Extract<Effect, { kind: 'rejection' }>

/** The reusable state and results of a simulation. */
export class Simulation extends Walk {
  /** The header as received. The caller owns it and must not change it while the results are in use. */
  key: FlowKey = this.work
  /** The key including connection tracking metadata. For a recirculated packet, `key` holds only the header. */
  received: FlowKey = this.work
  readonly #header = createKey()
  /** The storage of `work` after the first rewrite. Until then, `work` is `key` itself. */
  readonly #rewrittenKey = createKey()
  readonly actions: Action[] = []
  actionCount = 0
  readonly choices = new Choices()
  readonly lists = new ActionLists()
  readonly context = new ChainContext()
  readonly redirection = new Redirection()
  /** Set by the caller to suppress copies to other hosts. */
  staysHere = false
  /** The hosts to which copies were tunneled. */
  readonly hosts: string[] = []
  /** The number of tunnels that the packet has crossed. */
  tunnels = 0
  /** The host at the other end of the last tunnel. */
  fromHost: string | undefined
  /** The port of the VTEP that sent the packet to this host. */
  vtepPort: VirtualPort | undefined
  /** The number of devices on the current path, and on all paths. */
  devices = 0
  visits = 0
  /** The number of ports that mirrored copies have crossed. */
  copies = 0
  /** Whether the packet itself was sent, and not only mirrored copies. */
  delivered = false
  missing: Missing | undefined
  /** A next hop that has failed to resolve. Routing to it causes an error instead of parking the packet. */
  unreachable: Missing | undefined
  /** Whether the agent handles the packet itself. */
  consumed = false
  looped = false
  /**
   * The packet's `ipLength`, and whether it may be fragmented. The caller sets them. The length is 0 when
   * simulating a flow for all lengths.
   */
  length = 0
  mayFragment = false
  /** The smallest MTU that the packet may exceed on the current path, and on all paths. 0 if there is none. */
  pathMtu = 0
  lengthMax = 0
  /** The meter action that must precede the first output. */
  #meter: Action | undefined
  /** The connection tracking actions that must precede the next output. */
  readonly #connecting: ConnectionAction[] = []
  /** The number of those actions that apply before the pending rewrites. */
  #connectingFirst = 0
  /** The last `checkReply` that the packet must pass. */
  check: Extract<ConnectionAction, { kind: 'checkReply' }> | undefined
  /** The error to return to the sender if the packet fails that check. */
  rejection: Rejection | undefined
  /** The last rule that would have denied the packet outside observe mode. */
  observedBy: { readonly id: string } | undefined
  /** Set by a trace. This chain is evaluated as if it were in observe mode. */
  observedChain: VirtualChain | undefined
  /** Set if the forwarder must read the packet to learn or to protect the TLS server name. */
  inspection: Inspection | undefined
  /** Whether a container sent the packet from an unassigned address that is not listed for its port. */
  isSourceUnlisted = false
  /** Whether the packet is flooded. */
  isFlood = false
  /**
   * Set by the caller. Returns whether the packet is a reply on a connection that the datapath tracks. `header` is
   * the packet's header at the port, which NAT may have changed. By default, it is the received one.
   */
  isTrackedReply: ((zone: number, mark: number, header?: FlowKey) => boolean) | undefined
  /** Set by the caller. Gives a remote port a connection limit on this host, and returns whether it has one. */
  admits: ((sender: Zone) => boolean) | undefined
  /**
   * Set by the caller to simulate the complete path, with flow state substituting for NAT in the datapath.
   * Traces need this, and so does adopting the flows of an agent that did not recirculate.
   */
  simulatesFullPath = false
  /** Whether flow state has substituted for the datapath. */
  substitutesForDatapath = false
  /** The router port at which the datapath balanced the packet, and the zones that it used, last first. */
  balancedAt: { readonly port: string; readonly zones: readonly number[] } | undefined
  /** Whether the datapath has applied DNAT at the ingress port. */
  hasIngressDnat = false
  #hasRecirculated = false
  /** The trace requests that match the packet. */
  readonly traces: VirtualTrace[] = []
  /** The header as the actions so far have left it. */
  readonly #emitted = createKey()
  readonly #saved: FlowKey[] = Array.from({ length: limits.devices + 1 }, createKey)
  readonly #savedMtus: number[] = new Array<number>(limits.devices + 1).fill(0)
  readonly #savedConnecting: number[] = new Array<number>(limits.devices + 1).fill(0)
  #rewritten = false
  /** Whether a rewrite action has been emitted. */
  #changed = false
  #ethAction: Action | undefined
  #sentQuote: string | undefined

  /** Resets the state for a new packet. The caller sets `context.packet`. */
  start(key: FlowKey): void {
    this.key = key
    this.received = key
    this.work = key
    this.substitutesForDatapath = false
    this.balancedAt = undefined
    this.hasIngressDnat = false
    this.#hasRecirculated = false
    this.clear()
    this.actionCount = 0
    empty(this.effects)
    this.choices.clear()
    empty(this.sources)
    empty(this.traces)
    empty(this.hosts)
    if (this.steps !== undefined) empty(this.steps)
    this.tunnels = 0
    this.fromHost = undefined
    this.vtepPort = undefined
    this.devices = 0
    this.visits = 0
    this.copies = 0
    this.delivered = false
    this.pathMtu = 0
    this.lengthMax = 0
    this.#meter = undefined
    empty(this.#connecting)
    this.#connectingFirst = 0
    this.isFlood = false
    this.isSourceUnlisted = false
    this.check = undefined
    this.rejection = undefined
    this.reason = ''
    this.deniedBy = undefined
    this.observedBy = undefined
    this.inspection = undefined
    this.missing = undefined
    this.unreachable = undefined
    this.consumed = false
    this.looped = false
    this.#rewritten = false
    this.#changed = false
    this.#ethAction = undefined
    this.#sentQuote = undefined
    this.context.start()
  }

  /** Like `start`, for a recirculated packet. Its metadata is masked out, because devices compare whole words. */
  startAgain(key: FlowKey): void {
    copyKey(key, this.#header)
    this.#header[ethDstHighWord] = ethDstHigh(key)
    this.#header[ethSrcHighWord] = ethSrcHigh(key)
    this.start(this.#header)
    this.received = key
  }

  get outcome(): OutcomeKind {
    if (this.looped) return 'drop'
    if (this.missing !== undefined) return 'park'
    if (this.consumed) return 'consumed'
    return this.actionCount > 0 ? 'forward' : 'drop'
  }

  /** Returns a hash that is equal for all packets of a connection, and for all fragments of a datagram. */
  hash(): number {
    return hashConnection(this)
  }

  /** The header as it entered the current device, after the port's chain. */
  get entered(): FlowKey {
    const { frame } = this.context
    return frame.isChanged ? frame.entered : this.work
  }

  /**
   * Prepares a header change. It saves the header that the device received, which errors quote. An earlier
   * reference to `work` may not see the change.
   */
  #beginRewrite(): void {
    const { frame } = this.context
    if (this.work === this.key) {
      copyKey(this.key, this.#rewrittenKey)
      this.work = this.#rewrittenKey
    }
    if (!frame.isChanged) {
      copyKey(this.work, frame.entered)
      frame.isChanged = true
    }
    this.#rewritten = true
  }

  /** Rewrites both MAC addresses. `action` is the equivalent `setEth`. */
  rewriteEth(action: Extract<Action, { kind: 'setEth' }>, words: Uint32Array): void {
    this.#beginRewrite()
    this.seeEthDst()
    this.seeEthSrc()
    this.work[ethDstHighWord] = word(words, 0)
    this.work[ethDstLowWord] = word(words, 1)
    this.work[ethSrcHighWord] = word(words, 2)
    this.work[ethSrcLowWord] = word(words, 3)
    this.#ethAction = action
  }

  /** Records that the result depends on whether the TTL expires in the current router. */
  seeTtlExpiry(): void {
    const { guard } = this
    const ttl = ipTtl(this.work)
    if (guard?.opensTtl !== true || ttl <= 1) this.seeTtl()
    else guard.minTtl = Math.max(guard.minTtl, ipTtl(this.key) - ttl + 2)
  }

  /** Decrements the TTL to `ttl`. The caller has called `seeTtlExpiry`. */
  rewriteTtl(ttl: number): void {
    this.#beginRewrite()
    this.work[ipHeaderWord] = (word(this.work, ipHeaderWord) & 0xff00_ffff) | (ttl << 16)
  }

  /** Rewrites the DSCP and preserves the ECN bits (RFC 2474, RFC 3168). */
  rewriteDscp(dscp: number): void {
    this.#beginRewrite()
    this.seeTos()
    const tos = (dscp << 2) | ((word(this.work, ipHeaderWord) >>> 8) & 3)
    this.work[ipHeaderWord] = ((word(this.work, ipHeaderWord) & 0xffff_00ff) | (tos << 8)) >>> 0
  }

  /** Queues a connection tracking action for the current header. It is emitted before the next output. */
  connect(action: ConnectionAction): void {
    this.#connecting.push(action)
    if (action.kind === 'checkReply') this.check = action
    const sent = this.#changed ? this.#emitted : this.key
    if (hasSameEnds(sent, this.work)) this.#connectingFirst = this.#connecting.length
  }

  /** Whether the packet passed only because the group that would deny it is in observe mode. */
  get isObserved(): boolean {
    return this.observedBy !== undefined
  }

  /** Queues a meter action. It is emitted before the first output. */
  passMeter(action: Action): void {
    this.#meter = action
  }

  rewriteIpv6Src(address: Words6): void {
    this.#beginRewrite()
    this.seeIpv6Src(128)
    this.work.set(address, ipSrcWord)
  }

  rewriteIpv6Dst(address: Words6): void {
    this.#beginRewrite()
    this.seeIpv6Dst(128)
    this.work.set(address, ipDstWord)
  }

  rewriteIpSrc(address: number): void {
    this.#beginRewrite()
    this.seeIpSrc(32)
    this.work[ipSrcWord] = address
  }

  rewriteIpDst(address: number): void {
    this.#beginRewrite()
    this.seeIpDst(32)
    this.work[ipDstWord] = address
  }

  rewriteTpSrc(port: number): void {
    this.#beginRewrite()
    this.seeTpSrc()
    this.work[portsWord] = (tpPorts(this.work) & 0xffff_0000) | port
  }

  rewriteTpDst(port: number): void {
    this.#beginRewrite()
    this.seeTpDst()
    this.work[portsWord] = tpSrc(this.work) | (port << 16)
  }

  /** Sets the VLAN tag in the format of `vlanTci`. 0 removes it. */
  setVlan(tag: number): void {
    this.#beginRewrite()
    this.seeVlan()
    this.work[vlanWord] = tag
  }

  /** Rewrites the ARP request into a reply from `mac`. */
  rewriteToArpReply(mac: number): void {
    this.#beginRewrite()
    const { arpOp, ipSrc, ipDst, arpSha, arpTha } = fields
    for (const field of [arpOp, ipSrc, ipDst, arpSha, arpTha]) this.see(field)
    this.seeEthDst()
    this.seeEthSrc()
    const { work } = this
    const high = Math.floor(mac / 0x1_0000_0000)
    const target = word(work, ipDstWord)
    work[ethDstHighWord] = word(work, ethSrcHighWord)
    work[ethDstLowWord] = ethSrcLow(work)
    work[ethSrcHighWord] = high
    work[ethSrcLowWord] = mac
    work[arpThaHighWord] = word(work, arpShaHighWord)
    work[arpThaLowWord] = word(work, arpShaLowWord)
    work[ipDstWord] = word(work, ipSrcWord)
    work[ipSrcWord] = target
    work[arpShaHighWord] = high
    work[arpShaLowWord] = mac
    work[flagsWord] = (word(work, flagsWord) & 0xffff) | (2 << 16)
    this.#ethAction = undefined
  }

  /** Outputs the current packet to a vport. */
  output(action: Action): void {
    if (this.context.unkeyed && !this.#agreesOnQuote()) {
      this.drop('icmp-copies-differ')
      return
    }
    if (this.pathMtu !== 0 && (this.lengthMax === 0 || this.pathMtu < this.lengthMax))
      this.lengthMax = this.pathMtu
    this.delivered = true
    this.outputCopy(action)
  }

  /** Emits `actions` for the current packet, followed by a recirculation. */
  recirculate(actions: readonly Action[], id: number): void {
    for (const action of actions) this.outputCopy(action)
    this.output({ kind: 'recirculate', id })
    this.#hasRecirculated = true
  }

  /** Tunnels the packet to another host. `errand` specifies the processing that remains there. */
  send(host: string, tunnel: Action, output: Action, errand: Errand): void {
    if (this.staysHere) return
    if (errand === errands.deliver && this.tunnels >= limits.tunnels) {
      this.drop('tunnel-loop')
      return
    }
    const isAgain = errand === errands.deliver && this.tunnels > 0
    this.outputCopy(withErrand(tunnel, isAgain ? errands.again : errand))
    this.output(output)
    this.hosts.push(host)
  }

  /** Outputs a copy of the current packet. The quote in an ICMP error is that of the delivered packet. */
  outputCopy(action: Action): void {
    // A flow cannot continue after a recirculation, so the agent sends the remaining copies of such a flood.
    if (this.#hasRecirculated) this.context.unkeyed = true
    if (this.#meter !== undefined) {
      this.actions[this.actionCount++] = this.#meter
      this.#meter = undefined
    }
    if (this.#connecting.length > 0) this.#pushConnecting(0, this.#connectingFirst)
    if (this.#rewritten) this.#emitChanges()
    if (this.#connecting.length > 0) {
      this.#pushConnecting(this.#connectingFirst, this.#connecting.length)
      empty(this.#connecting)
      this.#connectingFirst = 0
    }
    this.actions[this.actionCount++] = action
  }

  /** Emits the checks before the `track` actions, so that a dropped packet creates no connection. */
  #pushConnecting(from: number, to: number): void {
    for (const kind of ['checkReply', 'track'])
      for (let at = from; at < to; at++) {
        const action = this.#connecting[at]
        if (action?.kind === kind) this.actions[this.actionCount++] = action
      }
  }

  /** Returns the actions that turn the received header into `key`. */
  changes(key: FlowKey = this.work): Action[] {
    const list: Action[] = []
    pushDifferences(this.key, key, undefined, (action) => list.push(action))
    return list
  }

  /**
   * Returns the actions that turn the received packet into the one that an ICMP error quotes. That is the
   * packet as it entered the device, but without static DNAT, because only stateful NAT is reversed on the
   * error.
   */
  quotable(): Action[] {
    const { dstRewritten, dstBefore } = this.context.frame
    if (!dstRewritten || dstBefore === undefined) return this.changes(this.entered)
    const key = createKey()
    copyKey(this.entered, key)
    if (typeof dstBefore === 'number') key[ipDstWord] = dstBefore
    else key.set(dstBefore, ipDstWord)
    return this.changes(key)
  }

  /** Marks the packet as handled by the agent. */
  consume(reason: LocalReason): undefined {
    this.consumed = true
    this.reason = reason
    this.steps?.push({ code: 'local', reason })
    return undefined
  }

  /** Drops the packet and returns an error through `port`: "too big" if `mtu` is set, and otherwise a rejection. */
  reject(port: VirtualPort, reason: DropReason, mtu = 0): undefined {
    this.consumed = true
    this.effects.push(this.#rejectionOf(port, reason, mtu))
    return this.drop(reason)
  }

  /** Prepares the error of `reject` in case the packet fails the datapath's reply check. */
  prepareRejection(port: VirtualPort, reason: DropReason): void {
    this.rejection = this.#rejectionOf(port, reason, 0)
  }

  #rejectionOf(port: VirtualPort, reason: DropReason, mtu: number): Rejection {
    return { kind: 'rejection', port, changes: this.changes(this.entered), mtu, reason }
  }

  /** Saves the header before a copy of the packet takes another path. */
  save(): void {
    const saved = this.#saved[this.devices]
    if (saved !== undefined) copyKey(this.work, saved)
    this.#savedMtus[this.devices] = this.pathMtu
    this.#savedConnecting[this.devices] = this.#connecting.length
  }

  restore(devices: number): void {
    const saved = this.#saved[devices]
    this.work = this.#rewrittenKey
    if (saved !== undefined) copyKey(saved, this.work)
    this.devices = devices
    this.pathMtu = this.#savedMtus[devices] ?? 0
    // Discards the actions that a dropped copy has queued.
    while (this.#connecting.length > (this.#savedConnecting[devices] ?? 0)) this.#connecting.pop()
    this.context.resume(devices)
    this.#ethAction = undefined
    this.#rewritten = true
  }

  /** Returns whether all copies have the same ICMP quote. It is rewritten once, before any action. */
  #agreesOnQuote(): boolean {
    const quote = JSON.stringify(this.context.quotes.changed ?? null)
    this.#sentQuote ??= quote
    return this.#sentQuote === quote
  }

  #emitChanges(): void {
    const from = this.#changed ? this.#emitted : this.key
    pushDifferences(from, this.work, this.#ethAction, this.#push)
    copyKey(this.work, this.#emitted)
    this.#changed = true
    this.#rewritten = false
  }

  readonly #push = (action: Action): void => {
    this.actions[this.actionCount++] = action
  }
}

/** Returns whether two headers have the same protocol, addresses and ports. */
export function hasSameEnds(key: FlowKey, other: FlowKey): boolean {
  if (key === other) return true
  if (((word(key, ipHeaderWord) ^ word(other, ipHeaderWord)) & 0xff) !== 0) return false
  for (let at = ipSrcWord; at <= portsWord; at++) if (key[at] !== other[at]) return false
  return true
}
