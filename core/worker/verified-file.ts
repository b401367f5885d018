/**
 * The file of the connections whose TLS server name the agent alone has verified. Nothing else shows their names to
 * the next agent, so each change is appended at once. The file is in the run directory, and a reboot ends it with them.
 */
import { closeSync, openSync, rmSync, writeFileSync, writeSync } from 'node:fs'
import { fromJsonLines, readIfExists, toJsonLines, writeAtomic } from '../../files/file.ts'
import type { TlsTables, VerifiedLine } from '../../forwarder/tls/tables.ts'
import { errorMessage } from '../../values/error.ts'

const limits = {
  /** The file is rewritten after this many appended lines, plus as many as it had. */
  appended: 4_096,
  retryMs: 1_000,
} as const

/** Returns the path of the file, which lies beside the flow state file. */
export function verifiedFileOf(stateFile: string): string {
  return `${stateFile}-tls`
}

/** Keeps the file equal to the tables. No method throws. */
export class VerifiedFile {
  readonly #path: string
  readonly #tables: Pick<TlsTables, 'verified' | 'takeChanges'>
  #fd: number | undefined
  /** The number of lines that may still be appended. */
  #room = 0
  #failure: { readonly reason: string; readonly retryMs: number } | undefined

  constructor(path: string, tables: Pick<TlsTables, 'verified' | 'takeChanges'>) {
    this.#path = path
    this.#tables = tables
  }

  /** The reason why the last write has failed, if it has. */
  get failure(): string | undefined {
    return this.#failure?.reason
  }

  /** Returns the previous agent's connections. Those that cannot be read are reset. */
  load(): readonly VerifiedLine[] {
    const warn = (reason: string) => {
      const effect = 'the open connections whose TLS server name was checked are reset'
      writeSync(2, `midonet: warning: cannot read ${this.#path}, so ${effect}: ${reason}\n`)
    }
    try {
      const { values, damaged } = fromJsonLines(readIfExists(this.#path) ?? '', isLine)
      // A damaged line may be the end of a connection whose ports are in use again.
      if (damaged === 0) return values
      warn(`${damaged} lines are damaged`)
    } catch (error) {
      warn(errorMessage(error))
    }
    return []
  }

  /** Writes the changes. It is cheap if there are none. */
  save(nowMs: number): void {
    const changes = this.#tables.takeChanges()
    if (this.#failure === undefined ? changes.length === 0 : nowMs < this.#failure.retryMs) return
    try {
      this.#room -= changes.length
      if (this.#fd === undefined || this.#room < 0) this.#rewrite()
      else writeFileSync(this.#fd, toJsonLines(changes))
      this.#failure = undefined
    } catch (error) {
      this.#failure = { reason: errorMessage(error), retryMs: nowMs + limits.retryMs }
      this.#discard()
    }
  }

  close(): void {
    if (this.#fd !== undefined) closeSync(this.#fd)
    this.#fd = undefined
  }

  #rewrite(): void {
    this.close()
    const lines = this.#tables.verified()
    writeAtomic(this.#path, toJsonLines(lines), { mode: 0o600 })
    this.#fd = openSync(this.#path, 'a')
    this.#room = limits.appended + lines.length
  }

  /** An outdated file would show connections as verified that are not. */
  #discard(): void {
    try {
      this.close()
      rmSync(this.#path, { force: true })
    } catch {
      // The status reports the failure of the write, which has the same cause.
    }
  }
}

function isLine(value: unknown): value is VerifiedLine {
  const isSized = Array.isArray(value) && (value.length === 2 || value.length === 3)
  return isSized && value.every((item) => typeof item === 'string')
}
