/**
 * The flow log: one JSON line when a connection is first denied, and one per minute while that continues.
 * MIDONET_FLOW_LOG enables it. Its value is a file, or `journal` to write to standard output for systemd.
 */

import { appendFileSync, renameSync, statSync } from 'node:fs'
import { errorMessage } from '../../text/error.ts'
import type { FlowLine } from './history.ts'

/** The limits of the flow log. */
export const limits = {
  /** The minimum interval between lines for one connection. */
  againMs: 60_000,
  /** The number of connections for which that interval is tracked. */
  known: 4_000,
  /** The size in bytes at which the file is rotated to FILE.1. */
  size: 32 * 1024 * 1024,
  /** The maximum number of lines per second. */
  lines: 200,
} as const

interface Logged {
  readonly atMs: number
  /** The packets since the last line. */
  packets: number
}

/** Writes rate-limited records of denied traffic. */
export class FlowLog {
  readonly #target: string
  readonly #now: () => number
  readonly #logged = new Map<string, Logged>()
  #second = 0
  #lines = 0
  #problem = ''

  /** `target` is a path, or `journal`. */
  constructor(target: string, now: () => number = Date.now) {
    this.#target = target
    this.#now = now
  }

  /** Records further denied packets of a connection. */
  readonly add = (flow: FlowLine, packets: number): void => {
    const nowMs = this.#now()
    const name = `${flow.from} ${flow.to} ${flow.protocol} ${flow.port} ${flow.cause}`
    const logged = this.#logged.get(name)
    if (logged !== undefined && nowMs - logged.atMs < limits.againMs) {
      logged.packets += packets
      return
    }
    if (!this.#mayWrite(nowMs)) return
    this.#logged.delete(name)
    this.#logged.set(name, { atMs: nowMs, packets: 0 })
    for (const oldest of this.#logged.keys()) {
      if (this.#logged.size <= limits.known) break
      this.#logged.delete(oldest)
    }
    const { last: time, from, to, src, dst, protocol, port, verdict, cause, causeCode } = flow
    const line = { time, verdict, from, to, src, dst, protocol, port, cause, causeCode }
    const total = packets + (logged?.packets ?? 0)
    this.#write(`${JSON.stringify({ ...line, dnsNames: flow.dnsNames, packets: total })}\n`)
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
      if (problem !== this.#problem) console.error(`midonet: cannot write the flow log: ${problem}`)
      this.#problem = problem
    }
  }
}
