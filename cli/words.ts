/**
 * Shell-like word splitting with quotes and backslash escapes. Typographic quotes and dashes, which word
 * processors substitute, are treated as their ASCII equivalents.
 */
import { escapeControls } from '../text/escape.ts'
import { dashes, quotes, withoutInvisible } from '../text/typing.ts'
import { CliError } from './error.ts'

/** Splits a line into words. An unquoted # starts a comment. @throws CliError code `SYNTAX` */
export function splitWords(typed: string): readonly string[] {
  const line = withoutInvisible(typed)
  const words: string[] = []
  let word: string | undefined
  let quote = ''
  /** The characters that close the open quote. Any typographic quote of the same kind closes it. */
  let ends = ''
  for (let at = 0; at < line.length; at++) {
    const letter = line.charAt(at)
    if (ends !== '') {
      if (ends.includes(letter)) ends = ''
      else if (letter === '\\' && ends.includes('"')) word = `${word ?? ''}${line.charAt(++at)}`
      else word = `${word ?? ''}${letter}`
    } else if (endsOf(letter) !== undefined) {
      quote = letter
      ends = endsOf(letter) ?? ''
      word ??= ''
    } else if (letter === '\\') word = `${word ?? ''}${line.charAt(++at)}`
    else if (/\s/.test(letter)) {
      if (word !== undefined) words.push(word)
      word = undefined
    } else if (letter === '#' && word === undefined) break
    else word = `${word ?? ''}${letter.replace(dashes, '-')}`
  }
  if (ends !== '') throw new CliError('SYNTAX', `Syntax error at: ${quote} (unterminated quote)`)
  if (word !== undefined) words.push(word)
  const damaged = words.find((word) => word.includes('\uFFFD'))
  if (damaged !== undefined)
    throw new CliError(
      'SYNTAX',
      `Syntax error at: ${damaged} (invalid UTF-8; save the file as UTF-8)`,
    )
  return words
}

function endsOf(letter: string): string | undefined {
  if (letter === '"' || letter === "'") return letter
  return [quotes.double, quotes.single].find((kind) => kind.includes(letter))
}

/** Quotes a value if necessary, so that it can be used as input again. Control characters are escaped. */
export function quoteWord(text: string): string {
  const quoted = escapeControls(text.replaceAll(/["\\]/g, '\\$&'))
  return /^[^\s"'\\#]+$/.test(quoted) ? text : `"${quoted}"`
}
