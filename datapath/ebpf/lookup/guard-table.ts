/**
 * Guards (packet/guard.ts) as nodes in `entries`. Each field of a guard is a search tree, whose leaves fail or lead
 * to the tree of the next field. Guards share equal trees. The addresses come last, because their tree is the largest.
 */
import { type Guard, guardLimits, type Range } from '../../../packet/guard.ts'
import { DatapathError } from '../../datapath.ts'
import type { Arena } from '../../linux/syscall.ts'
import type { EntryPool } from '../entry-pool.ts'
import { entry, guardFields, guardKinds, guardNode, guardResult } from '../layout.ts'

type Field = keyof typeof guardFields

const fieldNames = Object.keys(guardFields) as readonly Field[]

/** The values from `first` up to the next branch lead to `child`. */
interface Branch {
  readonly first: bigint
  readonly child: number
}

/** The content of a tree. */
interface Condition {
  readonly field: Field
  /** Bits of `guardKinds`. */
  readonly kind: number
  readonly excluded: readonly Range[]
  /** The root of the next field's tree, or `passes`. */
  readonly next: number
}

interface Tree extends Condition {
  readonly name: string
  readonly nodes: readonly number[]
  /** The number of flows and trees that lead here. */
  uses: number
}

/** The entries that hold guards. A guard is identified by the root of its first tree. */
export class GuardTable {
  readonly #entries: Arena
  readonly #byRoot = new Map<number, Tree>()
  readonly #byName = new Map<string, number>()

  constructor(entries: Arena) {
    this.#entries = entries
  }

  /** The entries in use. */
  get nodes(): readonly number[] {
    return [...this.#byRoot.values()].flatMap(({ nodes }) => nodes)
  }

  at(root: number): Guard | undefined {
    const trees: Tree[] = []
    for (let tree = this.#byRoot.get(root); tree; tree = this.#byRoot.get(tree.next))
      trees.push(tree)
    const kind = trees[0]?.kind
    if (kind === undefined) return undefined
    const side = (kind & guardKinds.isSource) === 0 ? 'dst' : 'src'
    const excludedBy = (name: Field) => trees.find(({ field }) => field === name)?.excluded ?? []
    return {
      side,
      isIpv6: (kind & guardKinds.isIpv6) !== 0,
      addresses: excludedBy(side),
      ports: excludedBy('ports'),
      sourcePorts: excludedBy('sourcePorts'),
      minTtl: Number(excludedBy('ttl')[0]?.last ?? -1n) + 1,
    }
  }

  /** Adds a reference to a guard that a previous agent has written. */
  adopt(root: number): void {
    if (root <= guardResult.passes) return
    const known = this.#byRoot.get(root)
    if (known !== undefined) known.uses++
    else {
      const nodes: number[] = []
      const condition = this.#read(root, nodes)
      this.#register(root, condition, nodes)
      this.adopt(condition.next)
    }
  }

  /** Returns the root of a guard, and adds a reference to it. @throws DatapathError `ENOSPC`, `E2BIG` */
  add(guard: Guard, pool: EntryPool): number {
    const { side, isIpv6, addresses, ports, sourcePorts, minTtl } = guard
    if (
      addresses.length > guardLimits.addresses ||
      Math.max(ports.length, sourcePorts.length) > guardLimits.ports
    )
      throw new DatapathError('E2BIG', 'the guard has too many ranges')
    const kind = (side === 'src' ? guardKinds.isSource : 0) | (isIpv6 ? guardKinds.isIpv6 : 0)
    const ttl = minTtl === 0 ? [] : [{ first: 0n, last: BigInt(minTtl - 1) }]
    const fields = [
      [side, addresses],
      ['ports', ports],
      ['sourcePorts', sourcePorts],
      ['ttl', ttl],
    ] as const
    let next: number = guardResult.passes
    // A guard without a condition needs a node too.
    for (const [field, excluded] of fields)
      if (excluded.length > 0 || (field === 'ttl' && next === guardResult.passes))
        next = this.#addTree({ field, kind, excluded, next }, pool)
    return next
  }

  /** Removes a reference. The root 0 stands for no guard. */
  release(root: number, pool: EntryPool): void {
    const tree = this.#byRoot.get(root)
    if (tree === undefined || --tree.uses > 0) return
    this.#byRoot.delete(root)
    if (this.#byName.get(tree.name) === root) this.#byName.delete(tree.name)
    pool.release(tree.nodes)
    this.release(tree.next, pool)
  }

  /** Takes over the caller's reference to `next`. */
  #addTree(condition: Condition, pool: EntryPool): number {
    const root = this.#byName.get(nameOf(condition))
    if (root !== undefined) {
      this.adopt(root)
      this.release(condition.next, pool)
      return root
    }
    const nodes: number[] = []
    try {
      let branches = branchesOf(condition)
      do {
        const free = pool.take(Math.ceil(branches.length / guardNode.childCount))
        const below = branches
        nodes.push(...free)
        branches = free.map((child, at) => {
          const own = below.slice(at * guardNode.childCount, (at + 1) * guardNode.childCount)
          this.#write(child, condition, own)
          return { first: own[0]?.first ?? 0n, child }
        })
      } while (branches.length > 1)
    } catch (error) {
      pool.release(nodes)
      this.release(condition.next, pool)
      throw error
    }
    return this.#register(nodes.at(-1) ?? 0, condition, nodes)
  }

  #register(root: number, condition: Condition, nodes: readonly number[]): number {
    const name = nameOf(condition)
    this.#byRoot.set(root, { ...condition, name, nodes, uses: 1 })
    this.#byName.set(name, root)
    return root
  }

  /** Unused bounds are 0, which no value is below, and the last child follows them. */
  #write(index: number, condition: Condition, branches: readonly Branch[]): void {
    const { bytes, view } = this.#entries
    const start = index * entry.size
    bytes.fill(0, start, start + entry.size)
    for (const [at, { first, child }] of branches.entries()) {
      const place = at === branches.length - 1 ? guardNode.childCount - 1 : at
      view.setUint32(start + guardNode.children + 4 * place, child, true)
      if (at === 0) continue
      const bound = first << scaleOf(condition).shift
      const boundAt = start + guardNode.bounds + (at - 1) * guardNode.boundSize
      view.setBigUint64(boundAt, bound >> 64n, true)
      view.setBigUint64(boundAt + 8, BigInt.asUintN(64, bound), true)
    }
    bytes[start + guardNode.field] = guardFields[condition.field]
    bytes[start + guardNode.kind] = condition.kind
  }

  /** Reads a tree, and adds its entries to `nodes`. */
  #read(root: number, nodes: number[]): Condition {
    const { bytes, view } = this.#entries
    const fieldAt = (index: number) => fieldNames[bytes[index * entry.size + guardNode.field] ?? 0]
    const field = fieldAt(root) ?? 'ttl'
    const kind = bytes[root * entry.size + guardNode.kind] ?? 0
    const { shift, end } = scaleOf({ field, kind })
    const excluded: Range[] = []
    let next: number = guardResult.passes
    const visit = (index: number, from: bigint, to: bigint): void => {
      if (index === guardResult.fails) excluded.push({ first: from, last: to - 1n })
      else if (index === guardResult.passes || fieldAt(index) !== field) next = index
      else if (!nodes.includes(index)) {
        nodes.push(index)
        const start = index * entry.size
        let first = from
        for (let at = 0; at < guardNode.childCount; at++) {
          const boundAt = start + guardNode.bounds + at * guardNode.boundSize
          const half = (offset: number) => view.getBigUint64(boundAt + offset, true)
          const bound = at === guardNode.childCount - 1 ? to : ((half(0) << 64n) | half(8)) >> shift
          if (bound === 0n) continue
          visit(view.getUint32(start + guardNode.children + 4 * at, true) & 0xff_ffff, first, bound)
          first = bound
        }
      }
    }
    visit(root, 0n, end)
    return { field, kind, excluded, next }
  }
}

/** Returns the position of a field's values in a bound, and the end of those values. */
function scaleOf({ field, kind }: Pick<Condition, 'field' | 'kind'>) {
  if (field !== 'src' && field !== 'dst') return { shift: 64n, end: 1n << 16n }
  return (kind & guardKinds.isIpv6) === 0
    ? { shift: 96n, end: 1n << 32n }
    : { shift: 0n, end: 1n << 128n }
}

function branchesOf(condition: Condition): readonly Branch[] {
  const branches: Branch[] = []
  let from = 0n
  for (const { first, last } of condition.excluded) {
    if (first > from) branches.push({ first: from, child: condition.next })
    branches.push({ first, child: guardResult.fails })
    from = last + 1n
  }
  if (from < scaleOf(condition).end) branches.push({ first: from, child: condition.next })
  return branches
}

function nameOf({ field, kind, excluded, next }: Condition): string {
  const ranges = excluded.map(({ first, last }) => `${first.toString(32)}-${last.toString(32)}`)
  return `${field} ${kind} ${next} ${ranges.join()}`
}
