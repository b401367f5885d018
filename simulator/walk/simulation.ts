/**
 * One packet's walk through the topology: the header as it came, as the devices have rewritten it,
 * and as the actions so far have left it; the mask of what was read; tags, actions and effects.
 *
 * One object serves all simulations in turn; it allocates only for what was never said before.
 *
 * The mask follows Open vSwitch: a device calls `see…` for every field it reads to decide, and a
 * field that is rewritten is seen too, since whether the rewrite changes anything depends on it.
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
  portsWord,
  tpPorts,
  tpSrc,
  vlanWord,
} from '../../packet/key-fields.ts'
import type { VirtualPort, VirtualTrace } from '../device/device.ts'
import { type Errand, errands, withErrand } from '../device/tunnel-key.ts'
import type { DropReason, LocalReason } from '../explain/reason.ts'
import type { Zone } from '../state/zones.ts'
import { ActionLists, empty } from './action-lists.ts'
import { ChainContext } from './chain-context.ts'
import { Choices } from './choices.ts'
import type { Effect } from './effect.ts'
import { limits } from './frame.ts'
import { hashConnection } from './hash.ts'
import { type Missing, type OutcomeKind, Redirection } from './outcome.ts'
import { pushDifferences } from './rewrite.ts'
import { Walk } from './walk.ts'

type ConnectionAction = Extract<Action, { kind: 'track' | 'checkReply' }>
type Refusal = Extract<Effect, { kind: 'refusal' }>

export class Simulation extends Walk {
  /** As received; the caller's, which does not change while the simulation is of use. */
  key: FlowKey = this.work
  /** The same with what the datapath has found out, where `key` is only the header of a recirculated one. */
  received: FlowKey = this.work
  readonly #header = createKey()
  /** Where `work` is once the header was rewritten; before that it is `key` itself. */
  readonly #rewrittenKey = createKey()
  readonly actions: Action[] = []
  actionCount = 0
  readonly choices = new Choices()
  readonly lists = new ActionLists()
  readonly context = new ChainContext()
  readonly redirection = new Redirection()
  /** No copy goes to other hosts; for the caller to set. */
  staysHere = false
  /** Other hosts that copies have gone to. */
  readonly hosts: string[] = []
  /** Tunnels that the packet has come through. */
  tunnels = 0
  /** The host that the last of them came from. */
  fromHost: string | undefined
  /** The port of the hardware switch that sent the packet to this host. */
  vtepPort: VirtualPort | undefined
  /** Devices on the path so far, and on all paths. */
  devices = 0
  visits = 0
  /** Ports that copies for mirrors have left by. */
  copies = 0
  /** More than such copies was sent. */
  delivered = false
  missing: Missing | undefined
  /** A next hop that is known not to answer: using it is an error now, nothing to wait for. */
  unreachable: Missing | undefined
  /** The agent answers this packet itself. */
  consumed = false
  looped = false
  /**
   * The packet's length as `ipLength` says, and whether it may be cut: for the caller to set, 0
   * when a flow is sought that serves all lengths.
   */
  length = 0
  mayCut = false
  /** The least MTU on the present path that the packet may exceed, and on all paths; 0 for none. */
  pathMtu = 0
  lengthMax = 0
  /** What must come before anything is sent. */
  #meter: Action | undefined
  /** What the datapath does about connections, likewise. */
  readonly #connecting: ConnectionAction[] = []
  /** Of these so many are about the packet as the actions so far have left it. */
  #connectingFirst = 0
  /** The last `checkReply` that it must pass. */
  check: Extract<ConnectionAction, { kind: 'checkReply' }> | undefined
  /** What its sender is told if it is no answer, where only such may pass. */
  refusal: Refusal | undefined
  /** It has passed only because the group that would refuse it observes. */
  isObserved = false
  /** A container has sent it from an address that is neither its own nor allowed, and nobody else's. */
  isSourceUnlisted = false
  /** Copies go several ways. */
  isFlood = false
  /** Whether the packet at hand answers a connection that the datapath tracks; for the caller. */
  answers: ((zone: number, mark: number) => boolean) | undefined
  /** Whether a port of another host has a limit of connections here, or gets one now; for the caller. */
  admits: ((sender: Zone) => boolean) | undefined
  /**
   * The walk is not to end where the datapath translates: flow state stands in for it. For the caller to
   * set, who wants the whole way told, or reads the flows of an agent that did not recirculate.
   */
  isWhole = false
  /** Flow state has done so. */
  standsInForDatapath = false
  /** The router's port where the datapath has balanced the packet, and the zones of that, the last first. */
  balancedAt: { readonly port: string; readonly zones: readonly number[] } | undefined
  /** The datapath has given the packet another destination at the port that it came in by. */
  isLedIn = false
  #hasRecirculated = false
  /** Trace requests whose condition it met. */
  readonly traces: VirtualTrace[] = []
  /** As the actions so far have left the packet. */
  readonly #emitted = createKey()
  readonly #saved: FlowKey[] = Array.from({ length: limits.devices + 1 }, createKey)
  readonly #savedMtus: number[] = new Array<number>(limits.devices + 1).fill(0)
  readonly #savedConnecting: number[] = new Array<number>(limits.devices + 1).fill(0)
  #rewritten = false
  /** Whether a rewrite was emitted; before the first, packets leave as they came. */
  #changed = false
  #ethAction: Action | undefined
  #sentQuote: string | undefined

  /** Begins again with the packet of `key`; the caller sets `context.packet`. */
  start(key: FlowKey): void {
    this.key = key
    this.received = key
    this.work = key
    this.standsInForDatapath = false
    this.balancedAt = undefined
    this.isLedIn = false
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
    this.refusal = undefined
    this.reason = ''
    this.refusedBy = undefined
    this.isObserved = false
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

  /** The same with a recirculated packet: devices compare whole words of its header. */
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

  /** The same for all packets of a connection, either fragment of a datagram included. */
  hash(): number {
    return hashConnection(this)
  }

  /** The header as it came to the present device, past the port's own chains. */
  get entered(): FlowKey {
    const { frame } = this.context
    return frame.isChanged ? frame.entered : this.work
  }

  /**
   * Call before the header changes. Keeps what the device received, for answers. A `work` that was
   * taken before does not change.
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

  /** Writes both MAC addresses; `action` is the `setEth` that says so. */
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

  rewriteTtl(ttl: number): void {
    this.#beginRewrite()
    this.seeTtl()
    this.work[ipHeaderWord] = (word(this.work, ipHeaderWord) & 0xff00_ffff) | (ttl << 16)
  }

  /** Writes the DS field and leaves the ECN bits (RFC 2474, RFC 3168). */
  rewriteDscp(dscp: number): void {
    this.#beginRewrite()
    this.seeTos()
    const tos = (dscp << 2) | ((word(this.work, ipHeaderWord) >>> 8) & 3)
    this.work[ipHeaderWord] = ((word(this.work, ipHeaderWord) & 0xffff_00ff) | (tos << 8)) >>> 0
  }

  /** Has the datapath look at the packet's connection, as it is now, before anything is sent. */
  connect(action: ConnectionAction): void {
    this.#connecting.push(action)
    if (action.kind === 'checkReply') this.check = action
    const sent = this.#changed ? this.#emitted : this.key
    if (hasSameEnds(sent, this.work)) this.#connectingFirst = this.#connecting.length
  }

  /** Has the packet pass a meter before anything of it is sent. */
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

  /** Writes the tag as the key has it: 0 for none. */
  setVlan(tag: number): void {
    this.#beginRewrite()
    this.seeVlan()
    this.work[vlanWord] = tag
  }

  /** Turns the ARP request in work into the reply that `mac` gives, and sends it back. */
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

  /** Sends the packet, as it is in work, by a vport. */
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

  /** Has the datapath do `actions` to the packet as it is in work, and look it up anew. */
  recirculate(actions: readonly Action[], id: number): void {
    for (const action of actions) this.outputCopy(action)
    this.output({ kind: 'recirculate', id })
    this.#hasRecirculated = true
  }

  /** Sends it to another host, with the header that says what for. */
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

  /** Likewise a copy of it. Inside an ICMP message that is as the message goes on. */
  outputCopy(action: Action): void {
    // No flow goes on after a recirculation: the agent sends the other copies of such a flood.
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

  /** First what may end the packet's way: nothing is remembered of what is dropped. */
  #pushConnecting(from: number, to: number): void {
    for (const kind of ['checkReply', 'track'])
      for (let at = from; at < to; at++) {
        const action = this.#connecting[at]
        if (action?.kind === kind) this.actions[this.actionCount++] = action
      }
  }

  /** The actions that turn the packet as received into that of `key`. */
  changes(key: FlowKey = this.work): Action[] {
    const list: Action[] = []
    pushDifferences(this.key, key, undefined, (action) => list.push(action))
    return list
  }

  /**
   * The actions that turn the packet as received into what an ICMP error quotes: as it entered the
   * device, but for the address that its sender knows. Answers undo only what state remembers.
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

  /** The agent takes the packet itself. */
  consume(reason: LocalReason): undefined {
    this.consumed = true
    this.reason = reason
    this.steps?.push({ code: 'local', reason })
    return undefined
  }

  /**
   * Drops the packet and refuses it to its sender, back through `port`: that it is prohibited, or
   * larger than `mtu`.
   */
  refuse(port: VirtualPort, reason: DropReason, mtu = 0): undefined {
    this.consumed = true
    this.effects.push(this.#refusalOf(port, reason, mtu))
    return this.drop(reason)
  }

  /** Keeps what `refuse` would send, for the case that the datapath lets the packet not pass. */
  noteRefusal(port: VirtualPort, reason: DropReason): void {
    this.refusal = this.#refusalOf(port, reason, 0)
  }

  #refusalOf(port: VirtualPort, reason: DropReason, mtu: number): Refusal {
    return { kind: 'refusal', port, changes: this.changes(this.entered), mtu, reason }
  }

  /** Keeps the header while a copy of the packet goes another way. */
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
    // What a copy that went nowhere has left.
    while (this.#connecting.length > (this.#savedConnecting[devices] ?? 0)) this.#connecting.pop()
    this.context.resume(devices)
    this.#ethAction = undefined
    this.#rewritten = true
  }

  /** Inside ICMP messages the bytes are changed before any action, so once for all copies. */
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

/** Whether headers are of one connection: protocol, addresses and ports. */
function hasSameEnds(one: FlowKey, other: FlowKey): boolean {
  if (one === other) return true
  if (((word(one, ipHeaderWord) ^ word(other, ipHeaderWord)) & 0xff) !== 0) return false
  for (let at = ipSrcWord; at <= portsWord; at++) if (one[at] !== other[at]) return false
  return true
}
