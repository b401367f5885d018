/**
 * Decoding of text files in UTF-8, with or without a byte-order mark. Invalid bytes become U+FFFD, so they are
 * harmless in a comment. `damagedLine` finds them.
 */

/** An error at a line of a text. Lines count from 1. */
export class TextError extends Error {
  override readonly name = 'TextError'
  readonly code = 'INVALID_TEXT'
  readonly line: number

  constructor(line: number, problem: string) {
    super(`line ${line}: ${problem}`)
    this.line = line
  }
}

/** The problem of a text that contains NUL. UTF-16 can be valid UTF-8, and differs from it only by these. */
export const notUtf8 = 'the input is UTF-16 or binary; save it as UTF-8'

/** Decodes a file. @throws TextError */
export function decodeText(bytes: Uint8Array): string {
  const text = new TextDecoder().decode(bytes)
  const at = text.indexOf('\0')
  if (at >= 0) throw new TextError(lineAt(text, at), notUtf8)
  return text
}

/** Returns the first line that has invalid bytes, or undefined if all lines are valid. */
export function damagedLine(text: string): number | undefined {
  const at = text.indexOf('\uFFFD')
  return at < 0 ? undefined : lineAt(text, at)
}

/** Returns the line number of an offset in a text. */
export function lineAt(text: string, at: number): number {
  return text.slice(0, at).split('\n').length
}
