/**
 * A linearizability checker. A history is linearizable if each operation can be assigned an instant between
 * its call and its return, such that a sequential model gives the same results in that order.
 *
 * The search is Wing and Gong's algorithm with Lowe's cache of visited configurations ("Testing for
 * linearizability", 2017). The next operation can be any that was called before the earliest remaining
 * return. A configuration (the completed operations and the state) is explored only once.
 */

/** One call of one client. All times come from the same clock. */
export interface Operation<I, O> {
  readonly client: string
  readonly input: I
  /** Undefined if the outcome is unknown. The operation may then take effect at any time after its call. */
  readonly output: O | undefined
  readonly calledMs: number
  /** Infinity if there is no output. */
  readonly returnedMs: number
}

/** The sequential specification of an object. */
export interface Model<S, I, O> {
  readonly initial: S
  /** Returns the state after an operation, or undefined if the output is impossible in this state. */
  step(state: S, input: I, output: O | undefined): S | undefined
  /** Returns a text that identifies the state. */
  nameOf(state: S): string
}

/** The result of a check. */
export type Verdict<I, O> =
  | { readonly kind: 'linearizable'; readonly order: readonly Operation<I, O>[] }
  /** `order` is the longest valid prefix that was found. */
  | { readonly kind: 'not'; readonly order: readonly Operation<I, O>[] }
  /** The search exceeded its limit. */
  | { readonly kind: 'unknown' }

/** Bounds of the search. */
export const limits = {
  configurations: 200_000,
} as const

interface Frame<S> {
  readonly at: number
  readonly before: S
}

/** Searches for a linearization. */
export function checkHistory<S, I, O>(
  model: Model<S, I, O>,
  history: readonly Operation<I, O>[],
): Verdict<I, O> {
  const operations = [...history].sort((a, b) => a.calledMs - b.calledMs)
  const done = new Uint8Array(operations.length)
  const tried = new Set<string>()
  const stack: Frame<S>[] = []
  let longest: readonly Operation<I, O>[] = []
  let state = model.initial
  let from = 0
  for (;;) {
    if (isComplete(operations, done))
      return { kind: 'linearizable', order: orderOf(stack, operations) }
    if (tried.size > limits.configurations) return { kind: 'unknown' }
    const next = findNext(model, operations, done, state, from, tried)
    if (next !== undefined) {
      stack.push({ at: next.at, before: state })
      done[next.at] = 1
      state = next.state
      from = 0
      if (stack.length > longest.length) longest = orderOf(stack, operations)
      continue
    }
    const last = stack.pop()
    if (last === undefined) return { kind: 'not', order: longest }
    done[last.at] = 0
    state = last.before
    from = last.at + 1
  }
}

function findNext<S, I, O>(
  model: Model<S, I, O>,
  operations: readonly Operation<I, O>[],
  done: Uint8Array,
  state: S,
  from: number,
  tried: Set<string>,
): { readonly at: number; readonly state: S } | undefined {
  let firstReturnMs = Number.POSITIVE_INFINITY
  for (const [at, { returnedMs }] of operations.entries())
    if (done[at] === 0) firstReturnMs = Math.min(firstReturnMs, returnedMs)
  for (let at = from; at < operations.length; at++) {
    const operation = operations[at]
    if (operation === undefined || done[at] === 1) continue
    if (operation.calledMs > firstReturnMs) return undefined
    const after = model.step(state, operation.input, operation.output)
    if (after === undefined) continue
    done[at] = 1
    const configuration = `${nameOf(done)} ${model.nameOf(after)}`
    done[at] = 0
    if (tried.has(configuration)) continue
    tried.add(configuration)
    return { at, state: after }
  }
  return undefined
}

/** Operations without an output need not have taken effect. */
function isComplete<I, O>(operations: readonly Operation<I, O>[], done: Uint8Array): boolean {
  return operations.every(({ output }, at) => done[at] === 1 || output === undefined)
}

function orderOf<S, I, O>(
  stack: readonly Frame<S>[],
  operations: readonly Operation<I, O>[],
): readonly Operation<I, O>[] {
  return stack.flatMap(({ at }) => operations[at] ?? [])
}

/** Encodes the completed operations as the length of the complete prefix and the indexes of the rest. */
function nameOf(done: Uint8Array): string {
  let first = done.indexOf(0)
  if (first < 0) first = done.length
  let rest = ''
  for (let at = first; at < done.length; at++) if (done[at] === 1) rest += `,${at}`
  return `${first}${rest}`
}

/** A register whose swap operation returns the previous value. */
export const swapRegister: Model<string, string, string> = {
  initial: '',
  step: (state, input, output) => (output === undefined || output === state ? input : undefined),
  nameOf: (state) => state,
}

/** A register whose compare-and-swap operation returns whether it succeeded. */
export const comparedRegister: Model<
  string,
  { readonly from: string; readonly to: string },
  boolean
> = {
  initial: '',
  step: (state, { from, to }, output) => {
    if (state === from) return output === false ? undefined : to
    return output === true ? undefined : state
  },
  nameOf: (state) => state,
}

/** An address that can be allocated and released. The output is whether the operation succeeded. */
export const lease: Model<boolean, 'take' | 'release', boolean> = {
  initial: false,
  step: (isTaken, input, output) => {
    const fits = (input === 'take') !== isTaken
    if (output === false) return fits ? undefined : isTaken
    return fits ? !isTaken : undefined
  },
  nameOf: String,
}

/** Records the operations of clients with their times. */
export class Recorder<I, O> {
  readonly operations: (Operation<I, O> & { readonly key: string })[] = []

  /** Runs and records an operation on `key`. An error that `isKnown` accepts means that it had no effect. */
  async run(
    client: string,
    key: string,
    input: I,
    act: () => Promise<O>,
    isKnown: (error: unknown) => boolean,
  ): Promise<O | undefined> {
    const calledMs = performance.now()
    const note = (output: O | undefined, returnedMs: number) =>
      this.operations.push({ client, key, input, output, calledMs, returnedMs })
    try {
      const output = await act()
      note(output, performance.now())
      return output
    } catch (error) {
      if (!isKnown(error)) note(undefined, Number.POSITIVE_INFINITY)
      return undefined
    }
  }

  /** Returns the history of each key. The combined history is linearizable if and only if each of these is. */
  histories(): ReadonlyMap<string, readonly Operation<I, O>[]> {
    const found = new Map<string, Operation<I, O>[]>()
    for (const operation of this.operations) {
      const history = found.get(operation.key) ?? []
      history.push(operation)
      found.set(operation.key, history)
    }
    return found
  }
}
