/**
 * Escaping of text for terminals and logs. Docker accepts any character in a network's name, so a name could
 * otherwise forge a line, send commands to the terminal or reorder the text around it.
 */

/** Control characters, line and paragraph separators, and bidirectional formatting characters. */
const controls = /[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}]/gu

const shortEscapes: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' }

/** Replaces control characters, including newlines, with JSON escapes. Escaping twice changes nothing more. */
export function escapeControls(text: string): string {
  return text.replace(
    controls,
    (character) =>
      shortEscapes[character] ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  )
}

/** Joins lines for display. A newline inside a line is escaped like any other control character. */
export function joinLines(lines: readonly string[]): string {
  return lines.map(escapeControls).join('\n')
}

/** Escapes a text that has several lines by design, such as an error with a hint. Its newlines stay. */
export function escapeLines(text: string): string {
  return joinLines(text.split('\n'))
}
