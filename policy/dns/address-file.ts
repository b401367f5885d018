/**
 * The file that passes resolved addresses to the next agent. Each line is a JSON array that replaces or deletes one
 * address of an endpoint, or adds the target of a CNAME record. Lines are appended before the container gets
 * its answer, so a killed agent loses nothing.
 * The file is in the run directory, so it disappears on a reboot, as the containers do.
 *
 *   [endpoint, address, [group…], [[name, expiresMs]…]]      [endpoint, address]      [endpoint]
 *   [endpoint, target, origin, endMs]
 */

import { fromJsonLines, LineFile, readIfExists } from '../../files/file.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import type { AliasLine } from './aliases.ts'

/** A name that has resolved to an address, and the Unix time until which the address is kept for it. */
export type NameExpiry = readonly [name: string, expiresMs: number]

/** A stored address, the deletion of an address, or the deletion of all addresses of an endpoint. */
export type AddressLine =
  | readonly [endpoint: string, address: string, readonly string[], readonly NameExpiry[]]
  | readonly [endpoint: string, address: string]
  | readonly [endpoint: string]

/** A line of the file. */
export type FileLine = AddressLine | AliasLine

/** Returns whether a line has the target of a CNAME record. */
export function isAliasLine(line: readonly unknown[]): line is AliasLine {
  return line.length === 4 && typeof line[2] === 'string' && Number.isFinite(line[3])
}

const limits = {
  /** The file is rewritten when it has doubled and has grown by this many lines. */
  growth: 4_096,
} as const

function isLine(line: unknown): line is FileLine {
  const isText = (value: unknown) => typeof value === 'string'
  if (!Array.isArray(line) || line.length === 0 || !line.slice(0, 2).every(isText)) return false
  if (line.length <= 2 || isAliasLine(line)) return true
  const [, , groups, names]: readonly unknown[] = line
  const isName = (value: unknown) =>
    Array.isArray(value) && isText(value[0]) && Number.isFinite(value[1])
  if (line.length !== 4 || !Array.isArray(groups) || !Array.isArray(names)) return false
  return groups.every(isText) && names.every(isName)
}

/** The owner of the addresses. */
export interface AddressFileDependencies {
  /** Returns one line for each stored address and target. */
  readonly current: () => readonly FileLine[]
  /** Receives the valid lines of the previous agent. That is late if the file cannot be read at first. */
  readonly restore: (lines: readonly FileLine[]) => void
}

/** The reader and writer of the file. No method throws. */
export class AddressFile {
  readonly #file: StateFile
  #pending: readonly FileLine[] = []

  constructor(scope: Scope, path: string, { current, restore }: AddressFileDependencies) {
    const lines = new LineFile(path, limits.growth)
    this.#file = new StateFile(scope, {
      name: 'dns-address-file',
      what: 'the resolved addresses',
      file: path,
      load: () => restore(fromJsonLines(readIfExists(path) ?? '', isLine).values),
      save: () => lines.write(this.#pending, current),
      writeProblem: (reason) => ({ code: 'dns-addresses-unsaved', reason }),
    })
  }

  /** Records changes that `current` already reflects. */
  append(lines: readonly FileLine[]): void {
    if (lines.length === 0) return
    this.#pending = lines
    this.#file.saveNow()
  }
}
