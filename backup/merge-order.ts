/**
 * The order in which a merge writes objects. Each unit is valid once the earlier units are stored, and is written
 * atomically. A unit is a set of objects that need each other, such as two linked ports or a chain and its rules.
 */
import { createHash } from 'node:crypto'
import type { Chain } from '../topology/model.ts'
import { referencesOf } from '../topology/references.ts'
import { nameOf } from '../topology/store/draft.ts'
import type { Entry } from '../topology/store/store.ts'

/** Objects that one transaction must write. */
export type Unit = readonly Entry[]

/**
 * Splits objects into ordered units of at most `sizeMax` objects, where possible. A chain with too many rules
 * is written as a placeholder, and gets its real name after its last rule.
 */
export function orderUnits(entries: readonly Entry[], sizeMax: number): readonly Unit[] {
  return components(entries).flatMap((unit) => {
    if (unit.length <= sizeMax) return [unit]
    const chains = unit.filter((entry) => entry.kind === 'chain')
    return [
      ...chains.map((entry) => [{ ...entry, value: placeholderOf(entry.id) }]),
      ...components(unit.filter(({ kind }) => kind !== 'chain')),
      ...chains.map((entry) => [entry]),
    ]
  })
}

/** Returns whether a merge has not yet written all rules of a chain. */
export function isPlaceholder({ id, name }: Chain): boolean {
  return name === placeholderOf(id).name
}

function placeholderOf(id: string): Chain {
  return { id, name: `merging-${createHash('sha256').update(id).digest('hex').slice(0, 16)}` }
}

interface Vertex {
  readonly entry: Entry
  /** The objects that must be written before this one or with it. The search consumes the list. */
  readonly needs: Vertex[]
  /** The position on the stack of the search, and the lowest position that the vertex reaches. */
  position?: number
  low: number
}

function graphOf(entries: readonly Entry[]): readonly Vertex[] {
  const vertices = new Map<string, Vertex>(
    entries.map((entry) => [nameOf(entry), { entry, needs: [], low: 0 }]),
  )
  for (const vertex of vertices.values()) {
    const { entry } = vertex
    // An endpoint must not appear without its port and binding, and no host may see a chain without its rules.
    const parts =
      entry.kind === 'endpoint'
        ? (['port', 'binding'] as const).map((kind) => ({ kind, id: entry.id }))
        : []
    for (const target of [...referencesOf(entry), ...parts]) {
      const needed = vertices.get(nameOf(target))
      if (needed !== undefined) vertex.needs.push(needed)
    }
    if (entry.kind === 'rule') vertices.get(`chain/${entry.value.chain}`)?.needs.push(vertex)
    if (entry.kind === 'endpoint') vertices.get(`port/${entry.id}`)?.needs.push(vertex)
  }
  return [...vertices.values()]
}

/** Returns the strongly connected components, each after those that it needs (Tarjan's algorithm, iteratively). */
function components(entries: readonly Entry[]): readonly Unit[] {
  const units: Unit[] = []
  const stack: Vertex[] = []
  const enter = (vertex: Vertex) => {
    vertex.position = vertex.low = stack.push(vertex) - 1
    return vertex
  }
  for (const root of graphOf(entries)) {
    const path = root.position === undefined ? [enter(root)] : []
    for (let vertex = path.at(-1); vertex !== undefined; vertex = path.at(-1)) {
      const next = vertex.needs.at(-1)
      if (next === undefined) {
        path.pop()
        if (vertex.low !== vertex.position) continue
        const members = stack.splice(vertex.low)
        for (const member of members) member.low = Number.POSITIVE_INFINITY
        units.push(members.map(({ entry }) => entry))
      } else if (next.position === undefined) path.push(enter(next))
      else {
        vertex.low = Math.min(vertex.low, next.low)
        vertex.needs.pop()
      }
    }
  }
  return units
}
