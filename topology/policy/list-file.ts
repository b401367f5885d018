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
  const bare = text.replace(/^[-*\u2022]\s+/, '')
  return (/["'].*["'].*["']/.test(bare) ? bare : unquote(bare))
    .split(/[\s,;+]+/)
    .map(unquote)
    .filter((word) => !/^(|-|""|'')$/.test(word))
}

/** Returns the words of a stored list's file. @throws EntryError that names the line */
export function wordsOfFile(text: string): readonly string[] {
  return readLines(text, (words) => {
    parseStoredEntries(words)
    return words
  })
}

/** The file of `midonet run --allow-file`, in canonical entries. */
export interface JobFile {
  readonly allowed: readonly string[]
  /** The denials that do not fail the job. */
  readonly expected: readonly string[]
}

/** Parses the file of a job, which may also refer to stored lists. @throws EntryError that names the line */
export function parseJobFile(text: string): JobFile {
  const all = readLines(text, (words) => {
    const marked = words.filter((word) => /^!./.test(word))
    if (!words.some((word) => word.startsWith('!')))
      return words.length === 0 ? [] : parseWords(words, 'egress')
    if (marked.length < words.length)
      throw new EntryError(
        'a line of expected denials needs ! directly before each entry, and a comment starts with #',
      )
    return parseStoredEntries(marked.map((word) => word.slice(1))).map((entry) => `!${entry}`)
  })
  return {
    allowed: all.filter((word) => !word.startsWith('!')),
    expected: all.flatMap((word) => (word.startsWith('!') ? word.slice(1) : [])),
  }
}

/** The start of a comment or a remark in other formats. A spreadsheet puts no space before its semicolons. */
const foreignComment = /(^["']?|\s)(;[;\s]*[^;\s"]|\/\/|--)|\S\s+-\s+\S/

/** Any plain word is a valid container name, so a heading would pass unnoticed. @throws EntryError */
function rejectProse(line: string, words: readonly string[]): void {
  const plain = words.filter((word) => /^[\p{L}_-]+$/u.test(word))
  const text = withoutInvisible(line).replaceAll(dashes, '-').trim()
  const fail = (reason: string) => new EntryError(`${JSON.stringify(text.slice(0, 120))} ${reason}`)
  if (foreignComment.test(text))
    throw fail('may contain a comment; start a comment with #, and write one entry on each line')
  if (plain.length > 0 && words.length > 1)
    throw fail('is not one entry; write one entry on each line, and start a comment with #')
  if (plain.some((word) => /^\p{Lu}/u.test(word) && word.toLowerCase() !== 'none'))
    throw fail('may be a heading; start a heading with #, and write an entry in lower case')
}

function readLines(
  text: string,
  read: (words: readonly string[]) => readonly string[],
): readonly string[] {
  return text.split(/\r\n?|[\n\u0085\u2028\u2029]/).flatMap((line, at) => {
    try {
      // Most lines need no tidying, which would delay a job with thousands of them.
      if (/^[a-z0-9][\w.:/-]*$/.test(line)) return read([line])
      // A spreadsheet quotes a comment that contains a comma.
      const content = line.replace(/^\s*"(?=#)/, '').replace(/#.*/, '')
      const words = wordsOfLine(content)
      rejectProse(content, words)
      return read(words)
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      throw new EntryError(`line ${at + 1}: ${error.message}`)
    }
  })
}
