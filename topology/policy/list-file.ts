/** The entries of a stored list, as users type them in arguments and save them in files. */
import { dashes, unquote, withoutInvisible } from '../../text/typing.ts'
import { EntryError } from './entry.ts'
import { isReference, parseWords } from './list.ts'

/**
 * Converts words to the canonical entries of a stored list. Every ingress entry is also a valid egress entry.
 * @throws EntryError
 */
export function parseStoredEntries(words: readonly string[]): string[] {
  const reference = words.find(isReference)
  if (reference !== undefined)
    throw new EntryError(
      `a stored list cannot refer to another (${JSON.stringify(reference.slice(0, 64))}); ` +
        "name both lists in the container's option, or copy the entries",
    )
  return words.length === 0 ? [] : parseWords(words, 'egress')
}

/** Splits a line or an argument into words. Spreadsheets add semicolons, and lists in Markdown and YAML a bullet. */
export function wordsOfLine(line: string): readonly string[] {
  const text = withoutInvisible(line).replaceAll(dashes, '-').trim()
  const bare = text.replace(/^[-\u2022]\s+/, '')
  return (/["'].*["'].*["']/.test(bare) ? bare : unquote(bare))
    .split(/[\s,;+]+/)
    .map(unquote)
    .filter((word) => !/^(|-|""|'')$/.test(word))
}

/** Returns the words of a file with one entry on each line and `#` comments. @throws EntryError that names the line */
export function wordsOfFile(text: string): readonly string[] {
  return text.split(/\r\n?|[\n\u0085\u2028\u2029]/).flatMap((line, at) => {
    try {
      // A spreadsheet quotes a comment that contains a comma.
      const words = wordsOfLine(line.replace(/^\s*"(?=#)/, '').replace(/#.*/, ''))
      // Any plain word is a valid container name, so a heading would pass unnoticed.
      if (words.length > 1 && words.some((word) => /^[\p{L}_-]+$/u.test(word)))
        throw new EntryError(
          `${JSON.stringify(words.join(' ').slice(0, 120))} is not one entry; ` +
            'write one entry on each line, and start a comment with #',
        )
      parseStoredEntries(words)
      return words
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      throw new EntryError(`line ${at + 1}: ${error.message}`)
    }
  })
}
