/**
 * The flow log: a line of JSON for each conversation that is refused, when that begins and once a minute
 * while it goes on. Off unless MIDONET_FLOW_LOG names a file, or `journal`: systemd keeps what services print.
 */

import { appendFileSync, renameSync, statSync } from 'node:fs'
import { errorMessage } from '../../text/error.ts'
import type { RefusedFlow } from './denied.ts'

export const limits = {
  /** Between two lines about one conversation. */
  againMs: 60_000,
  /** Conversations remembered for that. */
  known: 4_000,
  /** Bytes after which the file is set aside as FILE.1, and begun anew. */
  size: 32 * 1024 * 1024,
  /** Lines a second; the rest is counted. */
  lines: 200,
} as const

interface Told {
  readonly atMs: number
  /** Since then. */
  packets: number
}

export class FlowLog {
  readonly #target: string
  readonly #now: () => number
  readonly #told = new Map<string, Told>()
  #second = 0
  #lines = 0
  #problem = ''

  /** `target` is a path, or `journal`. */
  constructor(target: string, now: () => number = Date.now) {
    this.#target = target
    this.#now = now
  }

  /** Hears that `packets` more of a conversation were refused. */
  readonly add = (flow: RefusedFlow, packets: number): void => {
    const nowMs = this.#now()
    const name = `${flow.from} ${flow.to} ${flow.protocol} ${flow.port} ${flow.cause}`
    const told = this.#told.get(name)
    if (told !== undefined && nowMs - told.atMs < limits.againMs) {
      told.packets += packets
      return
    }
    if (!this.#mayWrite(nowMs)) return
    this.#told.delete(name)
    this.#told.set(name, { atMs: nowMs, packets: 0 })
    for (const oldest of this.#told.keys()) {
      if (this.#told.size <= limits.known) break
      this.#told.delete(oldest)
    }
    const { last: time, from, to, src, dst, protocol, port, verdict, cause, causeCode } = flow
    const line = { time, verdict, from, to, src, dst, protocol, port, cause, causeCode }
    this.#write(`${JSON.stringify({ ...line, packets: packets + (told?.packets ?? 0) })}\n`)
  }

  #mayWrite(nowMs: number): boolean {
    const second = Math.floor(nowMs / 1000)
    if (second !== this.#second) this.#lines = 0
    this.#second = second
    return ++this.#lines <= limits.lines
  }

  #write(line: string): void {
    if (this.#target === 'journal') {
      process.stdout.write(line)
      return
    }
    try {
      appendFileSync(this.#target, line, { mode: 0o640 })
      if (statSync(this.#target).size >= limits.size) renameSync(this.#target, `${this.#target}.1`)
      this.#problem = ''
    } catch (error) {
      const problem = errorMessage(error)
      if (problem !== this.#problem)
        console.error(`midonet: the flow log is not written: ${problem}`)
      this.#problem = problem
    }
  }
}
