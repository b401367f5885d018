/**
 * The life cycle of the main thread. A component registers everything that it opens with the scope that it receives,
 * and needs no `close` method. A scope ends in three phases:
 *
 *   1. The drain steps run in the order of their registration, while everything still works.
 *   2. The signal is aborted, all loops and watchers stop, and their passes are awaited.
 *   3. The close steps run in the reverse order of their registration.
 *
 * Each step is awaited, and a failure does not skip the next step.
 */
import { setMaxListeners } from 'node:events'
import { escapeControls } from '../text/escape.ts'
import { errorMessage, reportedElsewhere } from '../values/error.ts'
import { type Clock, realClock } from './clock.ts'
import { Findings, Health, type ProblemSource } from './health.ts'
import { idle, Loop, type LoopCounters, type LoopSettings } from './loop.ts'
import { onEvent, type Source } from './trigger.ts'
import { orAfter } from './wait.ts'

/** The limits of a scope. */
export const limits = {
  /** The wait for running passes. A pass that waits for a dead peer must not use up the time of the close steps. */
  passesMs: 1_500,
  /** The log receives at most `warnings` lines in each period. */
  warnings: 20,
  warningsMs: 10_000,
} as const

/** A step of the shutdown. Its result is awaited. */
export type Step = () => unknown

/** The declaration of a watcher, which handles each event of a source synchronously. */
export interface WatchSettings<Event> {
  /** The name in problems and metrics. */
  readonly name: string
  readonly source: Source<Event>
  readonly handle: (event: Event) => void
  /** Rebuilds the component's state after `handle` has thrown. It is repeated until it succeeds. */
  readonly resync: () => void | Promise<void>
}

/** The replaceable services of a scope and its children. */
export interface ScopeSettings {
  readonly clock?: Clock
  /** Writes a line to the agent's log. */
  readonly print?: (line: string) => void
}

/** One or more steps of the shutdown have failed. All other steps have run. */
export class ShutdownError extends AggregateError {
  override readonly name = 'ShutdownError'
  readonly code = 'SHUTDOWN_FAILED'

  constructor(errors: readonly unknown[]) {
    super(errors, `the shutdown is incomplete: ${errors.map(errorMessage).join('; ')}`)
  }
}

/** The state that a scope shares with its children. */
interface Shared extends ScopeSettings {
  readonly clock: Clock
  readonly health: Health
  readonly counters: Map<string, LoopCounters>
  readonly warnings: { sinceMs: number; count: number }
}

/** The owner of a component's loops, problems and resources. */
export class Scope {
  readonly #shared: Shared
  readonly #abort = new AbortController()
  readonly #loops = new Set<Loop>()
  readonly #drains = new Set<Step | Scope>()
  readonly #closes = new Set<Step | Scope>()
  readonly #unregisters: (() => void)[] = []
  #isReleased = false
  #closing: Promise<void> | undefined

  /** Creates a root scope from its settings, or a child that ends with its parent unless it is closed earlier. */
  constructor(origin: ScopeSettings | Scope = {}) {
    setMaxListeners(0, this.#abort.signal)
    if (!(origin instanceof Scope)) {
      const { clock = realClock } = origin
      const warnings = { sinceMs: clock.now(), count: 0 }
      this.#shared = { ...origin, clock, health: new Health(clock), counters: new Map(), warnings }
      return
    }
    this.#shared = origin.#shared
    if (origin.signal.aborted) this.#abort.abort()
    if (origin.#isReleased) this.#isReleased = true
    origin.#drains.add(this)
    origin.#closes.add(this)
    // A child that has ended is no longer its parent's concern.
    this.#closes.add(() => {
      origin.#drains.delete(this)
      origin.#closes.delete(this)
    })
  }

  get clock(): Clock {
    return this.#shared.clock
  }

  get health(): Health {
    return this.#shared.health
  }

  /** Aborted after the drain steps. */
  get signal(): AbortSignal {
    return this.#abort.signal
  }

  /** The loops and watchers of this scope and its children. */
  get loops(): readonly Loop[] {
    return [...this.#loops, ...this.#children().flatMap((child) => child.loops)]
  }

  /** The counters of all loops that the root scope and its children have run, by name. */
  get counters(): ReadonlyMap<string, Readonly<LoopCounters>> {
    return this.#shared.counters
  }

  /** Starts a loop. A loop that ends before its component needs a child scope. */
  loop(settings: LoopSettings): Loop {
    const { clock, health } = this.#shared
    const counters = this.counters.get(settings.name) ?? { passes: 0, failures: 0, seconds: 0 }
    this.#shared.counters.set(settings.name, counters)
    const loop = new Loop(settings, { clock, health, counters })
    if (this.signal.aborted) void loop.stop()
    else this.#loops.add(loop)
    return loop
  }

  /** Starts a watcher. It is a loop whose pass runs only after the handler has failed. */
  watch<Event>({ name, source, handle, resync }: WatchSettings<Event>): void {
    const trigger = onEvent(source, (event) => {
      handle(event)
      return false
    })
    this.loop({ name, triggers: [trigger], firstMs: idle, pass: resync })
  }

  /** Registers problems that are computed for each reader. `name` identifies the component if `source` throws. */
  addProblems(name: string, source: ProblemSource): void {
    this.#unregisters.push(this.health.addSource(name, source))
  }

  /** Returns a registered list of problems, which its component replaces after each check. */
  findings(): Findings {
    const findings = new Findings(this.clock)
    this.#unregisters.push(this.health.addFindings(findings))
    return findings
  }

  /** Registers work that `midonet status` runs before it reads the problems. It must not reject. */
  onCheck(check: () => Promise<unknown>): void {
    this.#unregisters.push(this.health.addCheck(check))
  }

  /** Logs a failure that is over, and that no caller receives. A lasting failure is a problem instead. */
  warn(what: string): void {
    const { warnings, clock, print = console.error } = this.#shared
    if (clock.now() - warnings.sinceMs >= limits.warningsMs) {
      warnings.sinceMs = clock.now()
      warnings.count = 0
    }
    if (++warnings.count <= limits.warnings) print(`midonet: warning: ${escapeControls(what)}`)
    else if (warnings.count === limits.warnings + 1)
      print('midonet: warning: too many warnings; those of the next seconds are omitted')
  }

  /** Registers a step that needs the other components, such as the handover of traffic. */
  onDrain(step: Step): void {
    this.#drains.add(step)
  }

  /** Registers the release of a resource. In a scope that has ended, the step runs at once. */
  onClose(step: Step): void {
    if (!this.#isReleased) this.#closes.add(step)
    else void this.#attempt(step, (error) => this.warn(errorMessage(error)))
  }

  /** Registers a resource that has a `close` method, and returns it. */
  own<Resource extends { close(): unknown }>(resource: Resource): Resource {
    this.onClose(() => resource.close())
    return resource
  }

  /** Ends the scope. Later calls return the same result. @throws ShutdownError after all steps have run */
  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async #close(): Promise<void> {
    const errors: unknown[] = []
    const fail = (error: unknown) => void errors.push(error)
    // Without drain steps, the loops stop before `close` returns.
    if (this.#drains.size > 0) await this.#drain(fail)
    await orAfter(limits.passesMs, this.#stop(), undefined, this.clock)
    await this.#release(fail)
    if (errors.length > 0) throw new ShutdownError(errors)
  }

  #children(): readonly Scope[] {
    return [...this.#closes].filter((child) => child instanceof Scope)
  }

  async #drain(fail: (error: unknown) => void): Promise<void> {
    for (const step of this.#drains) {
      this.#drains.delete(step)
      await (step instanceof Scope ? step.#drain(fail) : this.#attempt(step, fail))
    }
  }

  async #stop(): Promise<void> {
    this.#abort.abort()
    const loops = [...this.#loops].map((loop) => loop.stop())
    this.#loops.clear()
    await Promise.all([...loops, ...this.#children().map((child) => child.#stop())])
  }

  async #release(fail: (error: unknown) => void): Promise<void> {
    this.#isReleased = true
    for (const unregister of this.#unregisters.splice(0)) unregister()
    const steps = [...this.#closes].reverse()
    this.#closes.clear()
    for (const step of steps) {
      if (!(step instanceof Scope)) await this.#attempt(step, fail)
      // The caller that has closed the child receives its errors.
      else if (step.#closing !== undefined) await step.#closing.catch(reportedElsewhere)
      else await step.#release(fail)
    }
  }

  async #attempt(step: Step, fail: (error: unknown) => void): Promise<void> {
    try {
      await step()
    } catch (error) {
      fail(error)
    }
  }
}
