/**
 * The flow state file, which passes tracked connections to the next agent. It is written when forwarding
 * starts, periodically in small steps, and at shutdown. Each version replaces the previous one atomically.
 * The file is in the run directory, so it disappears on a reboot, as the connections do.
 *
 *   "midonet flow state 1\n"   f64 ms of the monotonic clock   { u16 length   message } …
 */

import { closeSync, openSync, readFileSync, renameSync, rmSync, writeSync } from 'node:fs'
import type { Remembered } from '../../forwarder/sync/memory.ts'
import { errorMessage, hasCode } from '../../values/error.ts'

/** The timing of the periodic writes. */
export const limits = {
  /** The interval between writes, which bounds the state lost when the agent is killed. */
  intervalMs: 10_000,
  /** The number of pages in one step, and the pause after each step. */
  pages: 16,
  pauseMs: 20,
} as const

const magic = Buffer.from('midonet flow state 1\n')
const headSize = magic.length + 8

/** Reads the monotonic clock, which all processes of a host share. */
function monotonicMs(): number {
  return Number(process.hrtime.bigint()) / 1e6
}

/** The source of the state to save. */
export interface StateSource {
  readonly hasState: boolean
  statePages(): IterableIterator<Uint8Array>
}

/** Reads the state of the previous agent. Returns undefined if the file is missing or invalid. */
export function readStateFile(path: string): Remembered | undefined {
  let bytes: Buffer
  try {
    bytes = readFileSync(path)
  } catch (error) {
    // Tracked connections then have to start again, so no filter opens.
    if (!hasCode(error, 'ENOENT'))
      writeSync(2, `midonet: warning: cannot read ${path}: ${errorMessage(error)}\n`)
    return undefined
  }
  if (bytes.length < headSize || !bytes.subarray(0, magic.length).equals(magic)) return undefined
  const agoMs = monotonicMs() - bytes.readDoubleLE(magic.length)
  return Number.isFinite(agoMs) && agoMs >= 0 ? { pages: pagesIn(bytes), agoMs } : undefined
}

function* pagesIn(bytes: Buffer): IterableIterator<Uint8Array> {
  for (let at = headSize; at + 2 <= bytes.length; ) {
    const end = at + 2 + bytes.readUInt16LE(at)
    yield bytes.subarray(at + 2, end)
    at = end
  }
}

/** Writes the file periodically. `tick` is cheap when no write is due, and no method throws. */
export class StateFile {
  readonly #path: string
  readonly #source: StateSource
  readonly #intervalMs: number
  #fd: number | undefined
  #pages: Iterator<Uint8Array> | undefined
  /** The first write is immediate, because state recovered from adopted flows is lost when those flows expire. */
  #nextMs = Number.NEGATIVE_INFINITY
  #isEmpty = false
  #failure: string | undefined

  constructor(path: string, source: StateSource, intervalMs: number = limits.intervalMs) {
    this.#intervalMs = intervalMs
    this.#path = path
    this.#source = source
  }

  /** The time at which the next step is due. */
  get nextMs(): number {
    return this.#nextMs
  }

  /** The reason why the last write has failed, if it has. */
  get failure(): string | undefined {
    return this.#failure
  }

  /** Writes the next pages if they are due. */
  tick(nowMs: number): void {
    if (nowMs < this.#nextMs) return
    const isDone = this.#attempt(() => this.#writePages(limits.pages))
    this.#nextMs = nowMs + (isDone ? this.#intervalMs : limits.pauseMs)
  }

  /** Repeats a failed write now, so that a status after the operator's remedy is current. */
  retry(nowMs: number): void {
    if (this.#failure === undefined) return
    this.#nextMs = nowMs
    this.tick(nowMs)
  }

  /** Writes the complete current state. */
  close(): void {
    this.#abandon()
    this.#attempt(() => this.#writePages(Number.POSITIVE_INFINITY))
  }

  /** Writes up to `count` pages, and returns true if the file is complete. */
  #writePages(count: number): boolean {
    if (this.#fd === undefined) {
      // The state is still empty, so the existing file is current.
      if (this.#isEmpty && !this.#source.hasState) return true
      this.#isEmpty = !this.#source.hasState
      this.#fd = openSync(`${this.#path}.new`, 'w', 0o600)
      this.#pages = this.#source.statePages()
      const head = Buffer.alloc(headSize)
      head.set(magic)
      head.writeDoubleLE(monotonicMs(), magic.length)
      writeSync(this.#fd, head)
    }
    for (let left = count; left > 0; left--) {
      const next = this.#pages?.next()
      if (next === undefined || next.done === true) return this.#finish(this.#fd)
      const page = Buffer.alloc(2 + next.value.length)
      page.writeUInt16LE(next.value.length)
      page.set(next.value, 2)
      writeSync(this.#fd, page)
    }
    return false
  }

  #finish(fd: number): true {
    this.#fd = undefined
    closeSync(fd)
    renameSync(`${this.#path}.new`, this.#path)
    this.#failure = undefined
    return true
  }

  #attempt(write: () => boolean): boolean {
    try {
      return write()
    } catch (error) {
      this.#failure = errorMessage(error)
      this.#isEmpty = false
      this.#abandon()
      return true
    }
  }

  #abandon(): void {
    if (this.#fd === undefined) return
    const fd = this.#fd
    this.#fd = undefined
    try {
      closeSync(fd)
      rmSync(`${this.#path}.new`, { force: true })
    } catch (error) {
      this.#failure ??= errorMessage(error)
    }
  }
}
