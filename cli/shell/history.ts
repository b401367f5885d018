/** The command history of the interactive shell, stored in a file that only its owner can read. */
import { readFileSync, writeFileSync } from 'node:fs'

/** Returns the history with the newest line first, as readline expects. A missing file yields an empty history. */
export function loadHistory(file: string, countMax: number): string[] {
  try {
    return readFileSync(file, 'utf8').split('\n').filter(Boolean).slice(0, countMax)
  } catch {
    return []
  }
}

/** Saves the history. */
export function saveHistory(file: string, lines: readonly string[]): void {
  try {
    writeFileSync(file, lines.join('\n'), { mode: 0o600 })
  } catch {
    // The session continues without a saved history if the home directory is not writable.
  }
}
