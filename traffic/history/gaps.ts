/**
 * The times in which the history is incomplete, which are kept as long as its lines. An agent cannot record its own
 * death, so it touches a file in the run directory, which is not on a disk. The next agent starts the gap there.
 */
import { statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import type { FlowGap } from '../../api/inspect-view.ts'
import { fromJsonLines, toJsonLines } from '../../files/file.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { largest } from '../../runtime/offenders.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Gap } from '../connection.ts'
import { limits as historyLimits } from './history.ts'

/** The limits of the gaps. */
export const limits = {
  /** The number of gaps. Beyond it, the two oldest of the most frequent kind become one. */
  kept: 64,
  /** Losses of one kind that are closer than this are one gap. */
  joinMs: 60_000,
  /** The interval at which the agent shows that it runs. The gap after a kill starts at most this much too early. */
  aliveMs: 10_000,
  /** The age of the packets that may not have reached a file when the agent is killed. */
  unsavedMs: 1_000,
} as const

const timeSchema = z.number().min(0).max(8e15)
const spanSchema = z.object({
  code: z.string(),
  container: z.string().optional(),
  isOfDenials: z.boolean().optional(),
  firstMs: timeSchema,
  lastMs: timeSchema,
})
/** The last line of the file. `aliveMs` is the time of the write. */
const agentSchema = z.object({ aliveMs: timeSchema, isRunning: z.boolean() })
const lineSchema = z.union([spanSchema, agentSchema])

type Span = z.infer<typeof spanSchema>

/** The gaps of this host. Emits each loss of the stream. */
export class Gaps extends Emitter<Gap> {
  readonly #file: StateFile
  readonly #aliveFile: string
  readonly #startMs = Date.now()
  /** The oldest gap comes first. */
  #spans: Span[] = []
  /** The gap in which no forwarding worker runs, until the next one reports. */
  #downtime: Span | undefined
  #isRunning = true

  constructor(scope: Scope, { stateDir, runDir }: Readonly<Record<'stateDir' | 'runDir', string>>) {
    super()
    this.#aliveFile = join(runDir, 'traffic-alive')
    this.#file = StateFile.ofText(scope, {
      name: 'flows-gaps-file',
      what: 'the gaps of the traffic history',
      file: join(stateDir, 'traffic-gaps'),
      load: (text) => this.#load(scope, text ?? ''),
      content: () =>
        toJsonLines([...this.#spans, { aliveMs: Date.now(), isRunning: this.#isRunning }]),
    })
    this.#file.saveNow()
    scope.loop({
      name: 'flows-alive',
      firstMs: limits.aliveMs,
      everyMs: limits.aliveMs,
      pass: () => {
        if (this.#file.isLoaded) writeFileSync(this.#aliveFile, '')
      },
    })
    scope.onClose(() => {
      this.#isRunning = false
      this.#file.saveWithin(0)
    })
  }

  add(gap: Gap, container: string | undefined): void {
    const { of, reason: code, sinceMs } = gap
    this.#add({ code, container, ...(of === 'denials' && { isOfDenials: true }) }, sinceMs)
    this.emit(gap)
  }

  /** Notes connections that are counted, but not under their server names. */
  noteNames(container: string | undefined): void {
    this.#add({ code: 'too-many-names', container })
  }

  /** Ends the gap before this agent. Until its worker runs, nothing records the denials. */
  noteRecording(): void {
    if (this.#downtime === undefined) return
    this.#downtime.lastMs = Math.max(this.#downtime.lastMs, Date.now())
    this.#downtime = undefined
    this.#file.saveWithin(0)
  }

  /** Returns the gaps that have ended since a Unix time, the oldest first. */
  list(sinceMs = 0): readonly FlowGap[] {
    const oldestMs = Math.max(sinceMs, Date.now() - historyLimits.keptMs)
    return this.#spans
      .filter(({ lastMs }) => lastMs >= oldestMs)
      .map(({ code, container, isOfDenials, firstMs, lastMs }) => ({
        code,
        ...(container !== undefined && { container }),
        ...(isOfDenials && { isOfDenials }),
        first: new Date(firstMs).toISOString(),
        last: new Date(lastMs).toISOString(),
      }))
  }

  #add(kind: Omit<Span, 'firstMs' | 'lastMs'>, sinceMs = Date.now()): void {
    const lastMs = Date.now()
    const latest = this.#spans.findLast((span) => kindOf(span) === kindOf(kind))
    if (latest === undefined || Math.abs(sinceMs - latest.lastMs) > limits.joinMs) {
      this.#spans.push({ ...kind, firstMs: Math.min(sinceMs, lastMs), lastMs })
      this.#shorten()
      this.#file.saveWithin(0)
      return
    }
    latest.lastMs = Math.max(latest.lastMs, lastMs)
    // A host without a sensor has this gap in each report.
    this.#file.saveWithin(kind.code === 'no-sensor' ? historyLimits.repeatMs : limits.joinMs)
  }

  /** A gap becomes longer or loses its container, but it is never dropped before the lines of its time. */
  #shorten(): void {
    this.#spans = this.#spans.filter(({ lastMs }) => lastMs >= Date.now() - historyLimits.keptMs)
    while (this.#spans.length > limits.kept) {
      const mostFrequent = (keyOf: (span: Span) => string) => {
        const groups = [...groupBy(this.#spans, keyOf)]
        return largest(new Map(groups.map(([key, same]) => [key, new Set(same)])), 1)?.[1]
      }
      const [older, newer] =
        mostFrequent(kindOf) ??
        mostFrequent((span) => kindOf({ ...span, container: undefined })) ??
        []
      if (older === undefined || newer === undefined) return
      newer.firstMs = Math.min(older.firstMs, newer.firstMs)
      newer.lastMs = Math.max(older.lastMs, newer.lastMs)
      if (newer.container !== older.container) newer.container = undefined
      this.#spans.splice(this.#spans.indexOf(older), 1)
    }
  }

  #load(scope: Scope, text: string): void {
    const { values, damaged } = fromJsonLines(
      text,
      (value): value is z.infer<typeof lineSchema> => lineSchema.safeParse(value).success,
    )
    if (damaged > 0) scope.warn(`skipped ${damaged} malformed gaps of the traffic history`)
    const earlier = values.filter((line) => 'code' in line)
    const agent = values.findLast((line) => 'aliveMs' in line)
    if (agent !== undefined) {
      // After a power failure, the time of the last write is all that is known.
      const touchedMs = statSync(this.#aliveFile, { throwIfNoEntry: false })?.mtimeMs ?? 0
      const endMs = agent.isRunning ? Math.max(agent.aliveMs, touchedMs) : agent.aliveMs
      this.#downtime = {
        code: agent.isRunning ? 'agent-killed' : 'agent-down',
        firstMs: Math.floor(Math.min(endMs, this.#startMs)) - limits.unsavedMs,
        lastMs: this.#startMs,
      }
      earlier.push(this.#downtime)
    }
    this.#spans = [...earlier, ...this.#spans]
    this.#shorten()
  }
}

function kindOf({ code, container, isOfDenials }: Omit<Span, 'firstMs' | 'lastMs'>): string {
  return `${code} ${isOfDenials === true} ${container ?? ''}`
}
