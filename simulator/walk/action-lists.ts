/** Interning of action lists. Most flows to one port have the same actions, so they share one list. */
import type { Action } from '../../packet/action.ts'

/** The limits of interning. */
export const limits = {
  /** Flows to vports with this number or higher do not share lists. */
  vports: 1024,
} as const

/** A cache of the latest action list for each output vport. */
export class ActionLists {
  /** Indexed by the vport of the last action. */
  readonly #latest = new Array<readonly Action[] | undefined>(limits.vports).fill(undefined)

  /** Returns the first `count` actions as a list that must not be changed. */
  listOf(actions: readonly Action[], count: number): readonly Action[] {
    const last = actions[count - 1]
    if (last?.kind !== 'output' || last.port >= limits.vports) return actions.slice(0, count)
    const latest = this.#latest[last.port]
    if (latest !== undefined && isFirstOf(latest, actions, count)) return latest
    const list = copyOf(actions, count)
    this.#latest[last.port] = list
    return list
  }
}

function isFirstOf(list: readonly Action[], actions: readonly Action[], count: number): boolean {
  if (list.length !== count) return false
  // The comparison runs backwards, because the last actions are the most likely to differ.
  for (let at = count - 1; at >= 0; at--) {
    const listed = list[at]
    const other = actions[at]
    if (listed !== other && !isSame(listed, other)) return false
  }
  return true
}

/** Compares actions that simulations allocate, of the kinds that are often equal. */
function isSame(action: Action | undefined, other: Action | undefined): boolean {
  switch (action?.kind) {
    case 'output':
      return other?.kind === action.kind && other.port === action.port
    case 'setIpSrc':
    case 'setIpDst':
      return other?.kind === action.kind && other.address === action.address
    case 'setTpSrc':
    case 'setTpDst':
      return other?.kind === action.kind && other.port === action.port
    default:
      return false
  }
}

/** Copies a list. Literals avoid a runtime call for the common lengths. */
function copyOf(actions: readonly Action[], count: number): readonly Action[] {
  const first = actions[0]
  const second = actions[1]
  const third = actions[2]
  const fourth = actions[3]
  if (count === 1 && first) return [first]
  if (count === 3 && first && second && third) return [first, second, third]
  if (count === 4 && first && second && third && fourth) return [first, second, third, fourth]
  return actions.slice(0, count)
}

/** Empties a list. Setting its length would call into the runtime and release its storage. */
export function empty(list: unknown[]): void {
  while (list.length > 0) list.pop()
}
