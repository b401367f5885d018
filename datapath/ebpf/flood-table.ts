/**
 * The outputs of floods, which are too many for the slots of a flow. A `flood` slot refers to lists, a list refers
 * to blocks, and a block has interfaces and possibly a tunnel key. Lists and blocks are the nodes of `floods`.
 *
 * The floods of a network's ports differ only in the sender's missing output. Equal nodes are therefore shared,
 * and a node's end depends on its contents, so that a missing output changes only one or two nodes of each level.
 * Nodes never change. Those that no flow refers to are collected when the table has grown.
 */
import type { Action } from '../../packet/action.ts'
import { addressOf6, wordsOf6 } from '../../packet/address6.ts'
import { DatapathError } from '../datapath.ts'
import type { Arena } from '../linux/syscall.ts'
import { EntryPool } from './entry-pool.ts'
import { tunnelFlags, tunnelKey } from './kernel.ts'
import { floodNode } from './layout.ts'

/** An action that a flood may contain. */
export type FloodAction = Extract<Action, { kind: 'output' | 'setTunnel' }>
type SetTunnel = Extract<Action, { kind: 'setTunnel' }>

const limits = {
  /** The longest flood, which bounds the time that the kernel spends on one packet. */
  actions: 8_192,
  /** On average, a node ends after this many items. */
  itemsPerNode: 16,
  /** Unused nodes are collected when the table has doubled, but not below this size. */
  collectFrom: 1_024,
  /** The minimum interval between collections, each of which reads all flows. */
  collectMs: 1_000,
} as const

/** Returns whether an action can be part of a flood. */
export function isFloodAction(action: Action | undefined): action is FloodAction {
  return action?.kind === 'output' || action?.kind === 'setTunnel'
}

/** Stores and reads floods. */
export class FloodTable {
  readonly #memory: Arena
  readonly #capacity: number
  readonly #now: () => number
  readonly #usedLists: () => Iterable<number>
  readonly #pool: EntryPool
  /** The index of each node by its contents. */
  readonly #nodes = new Map<string, number>()
  #collectAt: number = limits.collectFrom
  #collectedMs = Number.NEGATIVE_INFINITY

  /** Adopts the nodes in `memory`. `usedLists` returns the lists that flows refer to. */
  constructor(memory: Arena, now: () => number, usedLists: () => Iterable<number>) {
    this.#memory = memory
    this.#capacity = Math.floor(memory.bytes.length / floodNode.size)
    this.#now = now
    this.#usedLists = usedLists
    const lists = new Set(usedLists())
    const used = this.#withBlocks(lists)
    for (const index of used) {
      const tunnel = lists.has(index) ? undefined : this.#tunnelOf(index)
      this.#nodes.set(keyOf(lists.has(index), tunnel, this.#items(index)), index)
    }
    this.#pool = new EntryPool(0, this.#capacity, now, (index) => used.has(index))
  }

  /** The number of nodes, including those that are not collected yet. */
  get size(): number {
    return this.#nodes.size
  }

  /** Frees the unused nodes if that is due. No result of `store` may be waiting for its flow. */
  collect(): void {
    if (this.#nodes.size < this.#collectAt || this.#now() - this.#collectedMs < limits.collectMs)
      return
    const used = this.#withBlocks(new Set(this.#usedLists()))
    for (const [key, index] of this.#nodes)
      if (!used.has(index)) {
        this.#nodes.delete(key)
        this.#pool.release([index])
      }
    this.#collectedMs = this.#now()
    // Freed nodes have a grace period, so the next collection must come before the table is full.
    const halfway = (used.size + this.#capacity) / 2
    this.#collectAt = Math.max(limits.collectFrom, Math.min(2 * used.size, halfway))
  }

  /** Stores actions, and returns their lists in order. @throws DatapathError `E2BIG` */
  store(actions: readonly FloodAction[]): readonly number[] {
    if (actions.length > limits.actions)
      throw new DatapathError(
        'E2BIG',
        `a flood has over ${limits.actions} actions: execute instead`,
      )
    const blocks: number[] = []
    let tunnel: SetTunnel | undefined
    let ports: number[] = []
    const endBlock = () => {
      if (tunnel !== undefined || ports.length > 0) blocks.push(this.#put(false, tunnel, ports))
      tunnel = undefined
      ports = []
    }
    for (const action of actions) {
      if (action.kind === 'setTunnel') {
        endBlock()
        tunnel = action
      } else if (endsNode(ports.push(action.port), action.port)) endBlock()
    }
    endBlock()
    const lists: number[] = []
    let from = 0
    for (const [at, block] of blocks.entries()) {
      if (!endsNode(at + 1 - from, block) && at < blocks.length - 1) continue
      lists.push(this.#put(true, undefined, blocks.slice(from, at + 1)))
      from = at + 1
    }
    return lists
  }

  /** Returns the actions of a list. */
  read(list: number): readonly FloodAction[] {
    return this.#items(list).flatMap((block) => {
      const tunnel = this.#tunnelOf(block)
      const outputs = this.#items(block).map((port): FloodAction => ({ kind: 'output', port }))
      return tunnel === undefined ? outputs : [tunnel, ...outputs]
    })
  }

  #withBlocks(lists: ReadonlySet<number>): ReadonlySet<number> {
    return new Set([...lists].flatMap((list) => [list, ...this.#items(list)]))
  }

  #put(isList: boolean, tunnel: SetTunnel | undefined, items: readonly number[]): number {
    const key = keyOf(isList, tunnel, items)
    const known = this.#nodes.get(key)
    if (known !== undefined) return known
    const index = this.#take()
    const { bytes, view, words } = this.#memory
    const at = index * floodNode.size
    bytes.fill(0, at, at + floodNode.size)
    view.setUint32(at + floodNode.count, items.length, true)
    words.set(items, (at + floodNode.items) / 4)
    if (tunnel !== undefined) this.#writeTunnel(at, tunnel)
    this.#nodes.set(key, index)
    return index
  }

  #take(): number {
    try {
      return this.#pool.take(1)[0] ?? 0
    } catch (error) {
      // ENOSPC would make the caller evict flows that have no flood.
      throw new DatapathError('E2BIG', 'the flood table is full: execute instead', { cause: error })
    }
  }

  #items(index: number): readonly number[] {
    if (index >= this.#capacity) return []
    const { view, words } = this.#memory
    const at = index * floodNode.size
    const count = Math.min(view.getUint32(at + floodNode.count, true), floodNode.itemsMax)
    const first = (at + floodNode.items) / 4
    return [...words.subarray(first, first + count)]
  }

  #writeTunnel(node: number, { id, dst, src }: SetTunnel): void {
    const { view } = this.#memory
    const isIpv6 = typeof dst === 'bigint' || typeof src === 'bigint'
    const flags = isIpv6 ? tunnelFlags.ipv6 : tunnelFlags.zeroChecksum
    view.setUint32(node + floodNode.tunnelFlags, flags, true)
    const at = node + floodNode.tunnelKey
    view.setUint32(at + tunnelKey.id, id, true)
    view.setUint8(at + tunnelKey.ttl, tunnelKey.defaultTtl)
    for (const [offset, address] of [
      [tunnelKey.remote, dst],
      [tunnelKey.local, src],
    ] as const) {
      if (!isIpv6) view.setUint32(at + offset, Number(address), true)
      else
        for (const [index, word] of wordsOf6(BigInt(address)).entries())
          view.setUint32(at + offset + 4 * index, word)
    }
  }

  #tunnelOf(index: number): SetTunnel | undefined {
    if (index >= this.#capacity) return undefined
    const { view } = this.#memory
    const flags = view.getUint32(index * floodNode.size + floodNode.tunnelFlags, true)
    if (flags === 0) return undefined
    const at = index * floodNode.size + floodNode.tunnelKey
    const address = (offset: number) => {
      const word = (position: number) => view.getUint32(at + offset + 4 * position)
      if (flags !== tunnelFlags.ipv6) return view.getUint32(at + offset, true)
      return addressOf6([word(0), word(1), word(2), word(3)])
    }
    const id = view.getUint32(at + tunnelKey.id, true)
    return { kind: 'setTunnel', id, dst: address(tunnelKey.remote), src: address(tunnelKey.local) }
  }
}

/** Returns whether a node of `count` items ends with `item`. Indexes often share a stride, so they are hashed. */
function endsNode(count: number, item: number): boolean {
  const hash = Math.imul(item, 0x9e37_79b1) >>> 16
  return count === floodNode.itemsMax || hash % limits.itemsPerNode === 0
}

function keyOf(isList: boolean, tunnel: SetTunnel | undefined, items: readonly number[]): string {
  const head = tunnel && `${tunnel.id} ${typeof tunnel.dst} ${tunnel.dst} ${tunnel.src}`
  return `${isList ? 'list' : (head ?? '')}:${items.join()}`
}
