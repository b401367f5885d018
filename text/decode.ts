/**
 * Decoding of text files in UTF-8 or UTF-16, with or without a byte-order mark. Invalid bytes become U+FFFD,
 * so they are harmless in a comment. `damagedLine` finds them.
 */

import { TextDecoder } from 'node:util'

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

/** Decodes a file in its detected encoding. */
export function decodeText(bytes: Uint8Array): string {
  return new TextDecoder(encodingOf(bytes)).decode(bytes)
}

/** Decodes a stream, and yields the text of each chunk as it arrives. */
export async function* decodePieces(
  input: AsyncIterable<Uint8Array | string>,
): AsyncGenerator<string> {
  let decoder: TextDecoder | undefined
  let head: Uint8Array = new Uint8Array()
  for await (const chunk of input) {
    const bytes = typeof chunk === 'string' ? new TextEncoder().encode(chunk) : chunk
    if (decoder !== undefined) {
      yield decoder.decode(bytes, { stream: true })
      continue
    }
    head = Buffer.concat([head, bytes])
    // One byte is not enough to detect the encoding.
    if (head.length < 2) continue
    decoder = new TextDecoder(encodingOf(head))
    yield decoder.decode(head, { stream: true })
  }
  yield decoder === undefined ? decodeText(head) : decoder.decode()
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

/** Detects the encoding from the byte-order mark, or from the zeros in the first character (RFC 4627, 3). */
function encodingOf([first, second]: Uint8Array): string {
  if (first === 0xff && second === 0xfe) return 'utf-16le'
  if (first === 0xfe && second === 0xff) return 'utf-16be'
  if (second === 0 && first !== 0) return 'utf-16le'
  if (first === 0 && second !== undefined && second !== 0) return 'utf-16be'
  return 'utf-8'
}
