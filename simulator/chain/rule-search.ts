/**
 * Indexed search in a long chain. It yields, in chain order, the rules that are indexed under the packet's
 * value and the rules that do not match on the indexed field.
 */

import { prefixMask } from '../../packet/address.ts'
import { maskPrefix6 } from '../../packet/address6.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import { word } from '../../packet/flow-key.ts'
import { etherType, ipDstWord, ipSrcWord, portsWord } from '../../packet/key-fields.ts'
import type { RuleIndex, VirtualRule } from '../device/device.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIp } from '../walk/walk.ts'
import { seePorts } from './condition.ts'
import { noteHiddenByTags } from './hidden.ts'

/** The number of subnets up to which a simulation with a guard evaluates all their rules. */
const guardedMax = 256

/** An iterator over candidate rules. It serves one chain at a time and is reused to avoid allocation. */
export class RuleSearch {
  /** The lists that are being merged, and the position in each. */
  readonly #lists: (readonly VirtualRule[])[] = []
  readonly #heads: number[] = []
  #count = 0
  /** The word index of the indexed field, and its value. */
  #at: number = portsWord
  #value = 0
  /** The value if it is an IPv6 address. */
  readonly #words = new Uint32Array(4)

  /** Starts the search at `position`. */
  start(sim: Simulation, index: RuleIndex, position: number): void {
    const { field } = index
    noteHiddenByTags(sim)
    this.#count = 0
    this.#at = field === 'src' ? ipSrcWord : field === 'dst' ? ipDstWord : portsWord
    this.#value = word(sim.work, this.#at)
    this.#push(index.rest)
    if (field === 'dstPorts') this.#listPort(sim, index)
    else this.#listAddress(sim, index, field === 'src')
    for (let at = 0; at < this.#count; at++) {
      const list = this.#lists[at]
      let head = 0
      if (position > 0) while ((list?.[head]?.position ?? position) < position) head++
      this.#heads[at] = head
    }
  }

  /** Returns the next candidate. If a rule has rewritten the field, the search restarts with the new value. */
  next(sim: Simulation, index: RuleIndex, last: VirtualRule | undefined): VirtualRule | undefined {
    if (last !== undefined && this.#hasChanged(sim)) this.start(sim, index, last.position + 1)
    let found: VirtualRule | undefined
    let from = 0
    for (let at = 0; at < this.#count; at++) {
      const rule = this.#lists[at]?.[this.#heads[at] ?? 0]
      if (rule === undefined || (found !== undefined && rule.position >= found.position)) continue
      found = rule
      from = at
    }
    if (found === undefined) return undefined
    this.#heads[from] = (this.#heads[from] ?? 0) + 1
    // A rule with several ports or groups appears in several lists.
    for (let at = 0; at < this.#count; at++)
      if (this.#lists[at]?.[this.#heads[at] ?? 0] === found)
        this.#heads[at] = (this.#heads[at] ?? 0) + 1
    return found
  }

  #hasChanged({ work }: Simulation): boolean {
    const at = this.#at
    if (word(work, at) !== this.#value) return true
    if (etherType(work) !== etherTypeIpv6 || at === portsWord) return false
    return this.#words.some((word, index) => word !== work[at + index])
  }

  #listPort(sim: Simulation, index: RuleIndex): void {
    if (!seePorts(sim)) {
      this.#push(index.later)
      return
    }
    if (sim.guard?.ports === undefined) sim.seeTpDstWithin(index.named.bitsFor(this.#value >>> 16))
    else index.named.guard(sim.guard.ports)
    this.#push(index.ports.get(this.#value >>> 16))
  }

  #listAddress(sim: Simulation, index: RuleIndex, isSource: boolean): void {
    if (!isIp(sim)) return
    const isGuarded = (isSource ? sim.guard?.src : sim.guard?.dst) !== undefined
    if (isGuarded && countSubnets(index) <= guardedMax) this.#listAll(sim, index)
    else if (etherType(sim.work) === etherTypeIpv6) this.#listNetworks6(sim, index, isSource)
    else this.#listNetworks(sim, index, isSource)
    if (index.groups.size === 0) return
    // A guard must exclude the members of each group, which the rules do when they are evaluated.
    if (isGuarded) {
      for (const rules of index.groups.values()) this.#push(rules)
      return
    }
    const groups = isSource ? sim.context.srcGroups(sim) : sim.context.dstGroups(sim)
    for (const group of groups ?? []) this.#push(index.groups.get(group))
  }

  /** A guard must exclude every subnet that the packet is not in, which the rules do when they are evaluated. */
  #listAll(sim: Simulation, index: RuleIndex): void {
    const isIpv6 = etherType(sim.work) === etherTypeIpv6
    this.#words.set(sim.work.subarray(this.#at, this.#at + 4))
    const tables = [...(isIpv6 ? index.networks6 : index.networks).values()]
    const rules = new Set(tables.flatMap((table) => [...table.values()].flat()))
    this.#push([...rules].sort((a, b) => a.position - b.position))
  }

  #listNetworks6(sim: Simulation, index: RuleIndex, isSource: boolean): void {
    const at = isSource ? ipSrcWord : ipDstWord
    for (let next = 0; next < 4; next++) this.#words[next] = word(sim.work, at + next)
    const [a = 0, b = 0, c = 0, d = 0] = this.#words
    for (const [length, networks] of index.networks6) {
      if (isSource) sim.seeIpv6Src(length)
      else sim.seeIpv6Dst(length)
      this.#push(networks.get(maskPrefix6([a, b, c, d], length)))
    }
  }

  #listNetworks(sim: Simulation, index: RuleIndex, isSource: boolean): void {
    for (const [length, networks] of index.networks) {
      if (isSource) sim.seeIpSrc(length)
      else sim.seeIpDst(length)
      this.#push(networks.get((this.#value & prefixMask(length)) | 0))
    }
  }

  #push(list: readonly VirtualRule[] | undefined): void {
    if (list === undefined) return
    this.#lists[this.#count] = list
    this.#heads[this.#count++] = 0
  }
}

function countSubnets({ networks, networks6 }: RuleIndex): number {
  return [...networks.values(), ...networks6.values()].reduce((sum, { size }) => sum + size, 0)
}
