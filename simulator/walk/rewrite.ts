/** Derivation of datapath actions from header differences. */

import type { Action } from '../../packet/action.ts'
import { etherTypeArp, etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import { readBits } from '../../packet/field-bits.ts'
import { type FlowKey, fields, keyWords } from '../../packet/flow-key.ts'
import {
  arpOp,
  arpShaHighWord,
  arpThaHighWord,
  ethDstHighWord,
  ethDstLow,
  etherType,
  ethSrcHighWord,
  ethSrcLow,
  ipDst,
  ipDstWord,
  ipSrc,
  ipSrcWord,
  ipTos,
  ipTtl,
  tpDst,
  tpPorts,
  tpSrc,
  vlanTci,
} from '../../packet/key-fields.ts'

const ttlActions: readonly Action[] = Array.from({ length: 256 }, (_, ttl) =>
  Object.freeze({ kind: 'setTtl', ttl }),
)
const popVlan: Action = Object.freeze({ kind: 'popVlan' })

const setIpSrc = latestOf((address): Action => ({ kind: 'setIpSrc', address }))
const setIpDst = latestOf((address): Action => ({ kind: 'setIpDst', address }))
const setTpSrc = latestOf((port): Action => ({ kind: 'setTpSrc', port }))
const setTpDst = latestOf((port): Action => ({ kind: 'setTpDst', port }))

/** Wraps an action factory in a small cache. Flows to one server or from one gateway then share their actions. */
function latestOf(make: (value: number) => Action): (value: number) => Action {
  const count = 256
  const values = new Uint32Array(count)
  const actions = new Array<Action | undefined>(count).fill(undefined)
  return (value) => {
    const at = value & (count - 1)
    const known = actions[at]
    if (known !== undefined && values[at] === value) return known
    const action = make(value)
    values[at] = value
    actions[at] = action
    return action
  }
}

/** Emits the actions that turn header `from` into header `to`. */
export function pushDifferences(
  from: FlowKey,
  to: FlowKey,
  ethAction: Action | undefined,
  push: (action: Action) => void,
): void {
  if (vlanTci(from) !== vlanTci(to)) {
    if (vlanTci(from) !== 0) push(popVlan)
    if (vlanTci(to) !== 0) push({ kind: 'pushVlan', tci: vlanTci(to) & 0xefff })
  }
  if (
    from[ethDstHighWord] !== to[ethDstHighWord] ||
    ethDstLow(from) !== ethDstLow(to) ||
    from[ethSrcHighWord] !== to[ethSrcHighWord] ||
    ethSrcLow(from) !== ethSrcLow(to)
  )
    push(
      ethAction ?? {
        kind: 'setEth',
        dst: macAt(to, ethDstHighWord),
        src: macAt(to, ethSrcHighWord),
      },
    )
  if (etherType(to) === etherTypeArp) {
    if (differs(from, to, ipSrcWord))
      push({
        kind: 'setArp',
        op: arpOp(to),
        sha: macAt(to, arpShaHighWord),
        spa: ipSrc(to),
        tha: macAt(to, arpThaHighWord),
        tpa: ipDst(to),
      })
    return
  }
  if (etherType(to) === etherTypeIpv4) pushTranslation(from, to, push)
  else if (etherType(to) === etherTypeIpv6) pushTranslation6(from, to, push)
  const tos = ipTos(to)
  if (ipTos(from) !== tos) push({ kind: 'setTos', tos })
  const ttl = ipTtl(to)
  if (ipTtl(from) !== ttl) push(ttlActions[ttl] ?? { kind: 'setTtl', ttl })
}

function pushTranslation(from: FlowKey, to: FlowKey, push: (action: Action) => void): void {
  if (ipSrc(from) !== ipSrc(to)) push(setIpSrc(ipSrc(to)))
  if (ipDst(from) !== ipDst(to)) push(setIpDst(ipDst(to)))
  pushPorts(from, to, push)
}

function pushTranslation6(from: FlowKey, to: FlowKey, push: (action: Action) => void): void {
  if (differsIn(from, to, ipSrcWord))
    push({ kind: 'setIpv6Src', address: readBits(to, fields.ipv6Src) })
  if (differsIn(from, to, ipDstWord))
    push({ kind: 'setIpv6Dst', address: readBits(to, fields.ipv6Dst) })
  pushPorts(from, to, push)
}

function pushPorts(from: FlowKey, to: FlowKey, push: (action: Action) => void): void {
  const differences = tpPorts(from) ^ tpPorts(to)
  if ((differences & 0xffff) !== 0) push(setTpSrc(tpSrc(to)))
  if (differences >>> 16 !== 0) push(setTpDst(tpDst(to)))
}

/** Returns whether the four words from `at` differ. */
function differsIn(a: FlowKey, b: FlowKey, at: number): boolean {
  for (let next = at; next < at + 4; next++) if (a[next] !== b[next]) return true
  return false
}

/** Returns whether any word from `at` to the end differs. */
function differs(a: FlowKey, b: FlowKey, at: number): boolean {
  for (let next = at; next < keyWords; next++) if (a[next] !== b[next]) return true
  return false
}

function macAt(key: FlowKey, at: number): number {
  return word(key, at) * 0x1_0000_0000 + word(key, at + 1)
}

function word(key: FlowKey, at: number): number {
  return key[at] ?? 0
}
