/**
 * The flow log: one JSON line when a connection is first denied, and one per minute while that continues.
 * MIDONET_FLOW_LOG enables it. Its value is a file, or `journal` to write to standard output for systemd.
 */

import { appendFileSync, renameSync, statSync } from 'node:fs'
import { LRUCache } from 'lru-cache'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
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
  /** The number of lines that are kept while the file cannot be written. */
  unsaved: 4_000,
} as const

interface Logged {
  readonly atMs: number
  /** The packets since the last line. */
  packets: number
}

/** Writes rate-limited records of denied traffic. */
export class FlowLog {
  readonly #scope: Scope
  /** Undefined for the journal. */
  readonly #file: StateFile | undefined
  readonly #logged = new LRUCache<string, Logged>({ max: limits.known })
  #unsaved: string[] = []
  #second = 0
  #lines = 0
  #nextWarningMs = 0

  /** `target` is a path, or `journal`. */
  constructor(scope: Scope, target: string) {
    this.#scope = scope
    if (target === 'journal') return
    const save = () => this.#append(target)
    this.#file = new StateFile(scope, {
      name: 'flows-log',
      what: 'the flow log',
      file: target,
      save,
    })
  }

  /** Records further denied packets of a connection. */
  readonly add = (flow: FlowLine, packets: number): void => {
    const nowMs = this.#scope.clock.now()
    const { last: time, from, to, src, dst, protocol, port, verdict, cause, causeCode } = flow
    const { dnsNames, serverName } = flow
    const name = [from, to, protocol, port, cause, serverName].join(' ')
    const logged = this.#logged.peek(name)
    if (logged !== undefined && nowMs - logged.atMs < limits.againMs) {
      logged.packets += packets
      return
    }
    if (!this.#mayWrite(nowMs)) {
      this.#noteOmission(`more than ${limits.lines} were denied in one second`)
      return
    }
    this.#logged.set(name, { atMs: nowMs, packets: 0 })
    const line = { time, verdict, from, to, src, dst, protocol, port, cause, causeCode }
    const total = packets + (logged?.packets ?? 0)
    this.#write(`${JSON.stringify({ ...line, dnsNames, serverName, packets: total })}\n`)
  }

  #mayWrite(nowMs: number): boolean {
    const second = Math.floor(nowMs / 1000)
    if (second !== this.#second) this.#lines = 0
    this.#second = second
    return ++this.#lines <= limits.lines
  }

  #write(line: string): void {
    if (this.#file === undefined) process.stdout.write(line)
    else if (this.#unsaved.length >= limits.unsaved)
      this.#noteOmission('its file cannot be written')
    else this.#unsaved.push(line)
    this.#file?.saveNow()
  }

  #append(path: string): void {
    appendFileSync(path, this.#unsaved.join(''), { mode: 0o640 })
    this.#unsaved = []
    if (statSync(path).size >= limits.size) renameSync(path, `${path}.1`)
  }

  #noteOmission(reason: string): void {
    const nowMs = this.#scope.clock.now()
    if (nowMs < this.#nextWarningMs) return
    this.#nextWarningMs = nowMs + limits.againMs
    this.#scope.warn(`the flow log omits connections, because ${reason}`)
  }
}
