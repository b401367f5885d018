/**
 * Splits a line into words as a shell does: blanks part, quotes and backslashes hold together. Signs
 * that programs for writing put in place of plain ones are taken for these.
 */
import { dashes, quotes, withoutInvisible } from '../../text/typing.ts'
import { CliError } from '../error.ts'

/** The words of a line; what follows an unquoted # is a comment. @throws CliError code `SYNTAX` */
export function splitWords(typed: string): readonly string[] {
  const line = withoutInvisible(typed)
  const words: string[] = []
  let word: string | undefined
  let quote = ''
  /** What ends the quote: the same plain sign, or any of a typographic one's kind. */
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
  if (ends !== '') throw new CliError('SYNTAX', `Syntax error at: ${quote} (a quote has no end)`)
  if (word !== undefined) words.push(word)
  const damaged = words.find((one) => one.includes('\uFFFD'))
  if (damaged !== undefined)
    throw new CliError('SYNTAX', `Syntax error at: ${damaged} (not UTF-8; save the text as UTF-8)`)
  return words
}

function endsOf(letter: string): string | undefined {
  if (letter === '"' || letter === "'") return letter
  return [quotes.double, quotes.single].find((kind) => kind.includes(letter))
}

/** A value as it can be typed again. */
export function quoteWord(text: string): string {
  return /^[^\s"'\\#]+$/.test(text) ? text : `"${text.replaceAll(/["\\]/g, '\\$&')}"`
}
