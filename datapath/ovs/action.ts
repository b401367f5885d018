/**
 * The encoder of actions as Open vSwitch attributes. The module cannot set ARP fields, or headers that the
 * flow does not match. Such a flow gets a single userspace action with the real actions in its cookie, and
 * the agent runs them (the slow path).
 */

import { type Action, innerActions } from '../../packet/action.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  etherTypeVlan,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { type FlowKey, fragLater, fragNone, word } from '../../packet/flow-key.ts'
import { etherType, ipFrag, ipHeaderWord, ipProto, vlanTci } from '../../packet/key-fields.ts'
import { formatActions } from '../../packet/text.ts'
import { DatapathError } from '../datapath.ts'
import { cookieActions, cookieReason } from './action-read.ts'
import { writeCt, writeTrack } from './ct/action.ts'
import { portsAttr } from './key.ts'
import { type Need, need } from './match.ts'
import type { Output } from './output.ts'
import {
  actionAttr,
  checkLengthAttr,
  etherTypeServiceTag,
  keyAttr,
  sampleAttr,
  tagPresent,
  userspaceAttr,
  vportsMax,
} from './protocol.ts'
import { type HeaderAction, writeIpv4Set, writeIpv6Set } from './set-ip.ts'
import { writeTunnelSet } from './tunnel-key.ts'

/** The requirements that actions place on their flow. */
export interface Plan {
  readonly needs: Need
  /** Whether the actions need the slow path. */
  readonly slow: boolean
}

const nothing: Plan = { needs: need.nothing, slow: false }

/** Returns whether an action, including nested ones, has no requirements. */
function isPlain(action: Action): boolean {
  switch (action.kind) {
    case 'output':
    case 'setEth':
    case 'pushVlan':
    case 'popVlan':
    case 'setTunnel':
    case 'userspace':
    case 'meter':
    case 'hash':
    case 'recirculate':
      return true
    case 'clone':
      return action.actions.every(isPlain)
    case 'checkPacketLength':
      return action.greater.every(isPlain) && action.lessEqual.every(isPlain)
    default:
      return false
  }
}

/** Returns whether all actions are outputs. That is the common case, and has no requirements. */
export function areOutputs(actions: readonly Action[]): boolean {
  for (let index = 0; index < actions.length; index++)
    if (actions[index]?.kind !== 'output') return false
  return true
}

/** Flattens nested actions. VLAN tags that a clone or a branch pushes then count for all, which is conservative. */
function flatten(actions: readonly Action[]): readonly Action[] {
  return actions.flatMap((action) => [action, ...innerActions(action).flatMap(flatten)])
}

/** Works out the requirements of actions for the packets of a key. */
export function planActions(given: readonly Action[], key: FlowKey): Plan {
  if (areOutputs(given) || given.every(isPlain)) return nothing
  const actions = flatten(given)
  const plan = planRewrites(actions, key)
  if (!actions.some(({ kind }) => kind === 'ct' || isTracking(kind))) return plan
  // ct/packet-actions.ts explains why the agent handles fragments.
  const isFragment = ipFrag(key) !== fragNone
  const slow = plan.slow || (isFragment && actions.some(({ kind }) => isTracking(kind)))
  return { needs: need.connection, slow }
}

function isTracking(kind: Action['kind']): boolean {
  return kind === 'track' || kind === 'checkReply'
}

function planRewrites(actions: readonly Action[], key: FlowKey): Plan {
  const tags = new Tags(key)
  let needs: Need = need.nothing
  for (const action of actions) {
    if (tags.follow(action) || isPlain(action) || innerActions(action).length > 0) continue
    if (tags.count > 1 || action.kind === 'ct' || isTracking(action.kind)) continue
    if (tags.isHidden) return { needs: need.network, slow: true }
    if (action.kind === 'setArp' && etherType(key) === etherTypeArp)
      return { needs: need.network, slow: true }
    const isPort = action.kind === 'setTpSrc' || action.kind === 'setTpDst'
    if (needs !== need.transport) needs = isPort ? need.transport : need.network
  }
  return { needs, slow: false }
}

/** Tracks the number of VLAN tags of a packet through an action list. */
export class Tags {
  count: number
  /** Whether the innermost known tag hides the headers behind it. */
  readonly isHidden: boolean
  readonly #key: FlowKey

  constructor(key: FlowKey) {
    this.#key = key
    this.isHidden = etherType(key) === etherTypeVlan || etherType(key) === etherTypeServiceTag
    this.count = (vlanTci(key) & tagPresent ? 1 : 0) + (this.isHidden ? 1 : 0)
  }

  /** Whether the kernel can parse the packet's IP header. */
  get showsIp(): boolean {
    return (
      this.count <= 1 &&
      (etherType(this.#key) === etherTypeIpv4 || etherType(this.#key) === etherTypeIpv6)
    )
  }

  copy(): Tags {
    const copy = new Tags(this.#key)
    copy.count = this.count
    return copy
  }

  /** Applies an action, and returns whether it was a VLAN action. */
  follow({ kind }: Action): boolean {
    if (kind === 'pushVlan') this.count++
    else if (kind === 'popVlan') this.count = Math.max(0, this.count - 1)
    else return false
    return true
  }
}

/**
 * Writes actions for the packets of a key, omitting those that have no effect on such packets. Connection
 * tracking actions must have been lowered by ct/lowering.ts.
 */
export function writeActions(
  out: Output,
  actions: readonly Action[],
  key: FlowKey,
  upcallPid: number,
): void {
  if (areOutputs(actions)) writeOutputs(out, actions)
  else writeList(out, actions, key, new Tags(key), upcallPid)
}

/** A faster `writeActions` for lists that satisfy `areOutputs`. */
export function writeOutputs(out: Output, actions: readonly Action[]): void {
  for (let index = 0; index < actions.length; index++) {
    const action = actions[index]
    if (action?.kind === 'output') writeOutput(out, action.port)
  }
}

function writeOutput(out: Output, port: number): void {
  if (port < vportsMax) out.attribute32(actionAttr.output, port)
}

function writeList(
  out: Output,
  actions: readonly Action[],
  key: FlowKey,
  tags: Tags,
  upcallPid: number,
): void {
  for (let index = 0; index < actions.length; index++) {
    const action = actions[index]
    if (action === undefined) return
    if (action.kind === 'checkPacketLength') {
      // The kernel runs the branches on a copy unless this action is last, so later actions move into them.
      const then = actions.slice(index + 1)
      writeCheckLength(out, action, then, (list) =>
        writeList(out, list, key, tags.copy(), upcallPid),
      )
      return
    }
    if (action.kind === 'clone') {
      const start = out.nest(actionAttr.clone)
      writeList(out, action.actions, key, tags.copy(), upcallPid)
      out.close(start)
      continue
    }
    // The kernel would run actions after `recirculate` on a copy.
    if (action.kind === 'recirculate') out.attribute32(actionAttr.recirculate, action.id)
    if (action.kind === 'recirculate' || action.kind === 'checkReply') return
    tags.follow(action)
    writeAction(out, action, key, tags, upcallPid)
  }
}

function writeAction(
  out: Output,
  action: Exclude<Action, { kind: 'clone' | 'checkPacketLength' | 'recirculate' | 'checkReply' }>,
  key: FlowKey,
  tags: Tags,
  upcallPid: number,
): void {
  switch (action.kind) {
    case 'output':
      writeOutput(out, action.port)
      return
    case 'pushVlan': {
      const start = out.open(actionAttr.pushVlan)
      out.be16(etherTypeVlan)
      out.be16(action.tci | tagPresent)
      out.close(start)
      return
    }
    case 'popVlan':
      // The VLAN actions do not apply to an 802.1ad tag.
      if (etherType(key) !== etherTypeServiceTag || vlanTci(key) !== 0)
        out.close(out.open(actionAttr.popVlan))
      return
    case 'setEth':
      writeEthernet(out, action)
      return
    case 'setTunnel':
      writeTunnel(out, action)
      return
    case 'userspace':
      writeUserspace(out, upcallPid, cookieReason, reasonBytes(action.reason))
      return
    case 'setArp':
      return
    case 'decrementTtl':
    case 'advertise':
      throw new DatapathError('EOPNOTSUPP', `the ovs datapath does not support ${action.kind}`)
    case 'meter':
      out.attribute32(actionAttr.meter, action.id)
      return
    case 'hash': {
      // struct ovs_action_hash: OVS_HASH_ALG_L4, and no basis.
      const start = out.open(actionAttr.hash)
      out.zeros(8)
      out.close(start)
      return
    }
    case 'track':
      if (tags.showsIp) writeTrack(out, action, key)
      return
    case 'ct':
      if (tags.showsIp) writeCt(out, action, key)
      return
    default:
      if (tags.showsIp) writeHeader(out, action, key)
  }
}

function writeCheckLength(
  out: Output,
  { length, greater, lessEqual }: Extract<Action, { kind: 'checkPacketLength' }>,
  then: readonly Action[],
  write: (actions: readonly Action[]) => void,
): void {
  const start = out.nest(actionAttr.checkLength)
  const at = out.open(checkLengthAttr.length)
  out.host16(Math.min(length, 0xffff))
  out.close(at)
  for (const [type, actions] of [
    [checkLengthAttr.greater, greater],
    [checkLengthAttr.lessEqual, lessEqual],
  ] as const) {
    const inner = out.nest(type)
    write([...actions, ...then])
    out.close(inner)
  }
  out.close(start)
}

/** Writes a masked set of one IP, TCP or UDP field: the value, then the mask. */
function writeHeader(out: Output, action: HeaderAction, key: FlowKey): void {
  const isIpv6 = etherType(key) === etherTypeIpv6
  if (action.kind === 'setTpSrc' || action.kind === 'setTpDst') {
    const protocol = ipProto(key)
    if (
      (protocol !== protoTcp && protocol !== protoUdp) ||
      word(key, ipHeaderWord) >>> 24 === fragLater
    )
      return
    const isSrc = action.kind === 'setTpSrc'
    const start = out.open(actionAttr.setMasked)
    const inner = out.open(portsAttr(protocol))
    out.be32(isSrc ? action.port * 0x1_0000 : action.port)
    out.be32(isSrc ? 0xffff_0000 : 0xffff)
    out.close(inner)
    out.close(start)
  } else if (isIpv6) writeIpv6Set(out, action)
  else writeIpv4Set(out, action)
}

function writeEthernet(out: Output, { src, dst }: Extract<Action, { kind: 'setEth' }>): void {
  const start = out.open(actionAttr.setMasked)
  const inner = out.open(keyAttr.ethernet)
  writeMac(out, src)
  writeMac(out, dst)
  for (let word = 0; word < 3; word++) out.be32(0xffff_ffff)
  out.close(inner)
  out.close(start)
}

function writeMac(out: Output, mac: number): void {
  out.be16(Math.floor(mac / 0x1_0000_0000))
  out.be32(mac % 0x1_0000_0000)
}

function writeTunnel(out: Output, action: Extract<Action, { kind: 'setTunnel' }>): void {
  const start = out.open(actionAttr.set)
  writeTunnelSet(out, action)
  out.close(start)
}

/** Writes the userspace action that sends packets to the slow path with `actions` as its cookie. */
export function writeSlowActions(out: Output, actions: readonly Action[], upcallPid: number): void {
  writeUserspace(out, upcallPid, cookieActions, Buffer.from(formatActions(actions)))
}

/**
 * Writes a sample action with probability 0, which never runs. Its cookie records the actions before
 * lowering, for the next agent.
 */
export function writeNote(out: Output, actions: readonly Action[], upcallPid: number): void {
  const start = out.nest(actionAttr.sample)
  out.attribute32(sampleAttr.probability, 0)
  const list = out.nest(sampleAttr.actions)
  writeSlowActions(out, actions, upcallPid)
  out.close(list)
  out.close(start)
}

function reasonBytes(reason: number): Uint8Array {
  const bytes = Buffer.alloc(4)
  bytes.writeUInt32LE(reason >>> 0)
  return bytes
}

function writeUserspace(out: Output, pid: number, cookie: number, payload: Uint8Array): void {
  const start = out.nest(actionAttr.userspace)
  out.attribute32(userspaceAttr.pid, pid)
  const data = out.open(userspaceAttr.userdata)
  out.host32(cookie)
  out.bytes(payload)
  out.close(data)
  out.close(start)
}
