/** Handling of typographic and invisible characters that editors put into pasted text. */

/** Control characters, and the zero-width characters that are copied along with text from web pages. */
const invisible = /(?![\t\n\r])[\p{Cf}\p{Cc}]/gu
/** ANSI escape sequences. A browser loads this file too, so it cannot use `node:util`. */
const colours = new RegExp(`${String.fromCharCode(27)}\\[[\\d;?]*[A-Za-z]`, 'g')

/** Double and single quotation marks, each list starting with the ASCII form. */
export const quotes = { double: '"\u201C\u201D\u201E\u201F', single: "'\u2018\u2019\u201A\u201B" }
/** Unicode hyphens, dashes and the minus sign, which are all read as `-`. */
export const dashes = /[\u2010-\u2015\u2212]/g

/** Removes ANSI escape sequences and invisible characters. */
export function withoutInvisible(text: string): string {
  return text.replaceAll(colours, '').replaceAll(invisible, '')
}

/** Removes the quotation marks around a word. */
export function unquote(word: string): string {
  const all = quotes.double + quotes.single
  const isQuoted = word.length > 2 && all.includes(word.charAt(0)) && all.includes(word.slice(-1))
  return isQuoted ? word.slice(1, -1) : word
}

/** Returns the notation of Unicode for a character, such as `U+00A0`. */
export function codePointOf(character: string): string {
  return `U+${character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, '0')}`
}

/** Describes the first character of a word that is not printable ASCII, or returns undefined if there is none. */
export function describeNonAscii(word: string): string | undefined {
  const found = /[^!-~]/u.exec(word)
  if (found === null) return undefined
  const code = codePointOf(found[0])
  const visible = withoutInvisible(found[0]).trim()
  return `${visible === '' ? code : `"${visible}" (${code})`} at position ${found.index + 1}`
}

/** Returns the word that the user most likely meant, or undefined if none is similar. */
export function closest(typed: string, words: readonly string[]): string | undefined {
  const maxDistance = Math.min(2, Math.floor(typed.length / 3))
  const candidates = words
    // The distance is at least the difference of the lengths, and is expensive for a long word.
    .filter((word) => Math.abs(word.length - typed.length) <= maxDistance)
    .map((word) => ({ word, distance: distanceOf(typed.toLowerCase(), word.toLowerCase()) }))
    .filter(({ distance }) => distance <= maxDistance)
    .sort((a, b) => a.distance - b.distance)
  return candidates[0]?.word
}

/** Returns the number of insertions, deletions, substitutions and transpositions (optimal string alignment). */
function distanceOf(a: string, b: string): number {
  let secondLast: readonly number[] = []
  let previous = Array.from({ length: b.length + 1 }, (_, at) => at)
  for (let i = 1; i <= a.length; i++) {
    const row = [i]
    for (let j = 1; j <= b.length; j++) {
      const isSame = a[i - 1] === b[j - 1]
      const left = row[j - 1] ?? 0
      const above = previous[j] ?? 0
      const corner = previous[j - 1] ?? 0
      let least = Math.min(left + 1, above + 1, corner + (isSame ? 0 : 1))
      if (i > 1 && a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1])
        least = Math.min(least, (secondLast[j - 2] ?? 0) + 1)
      row.push(least)
    }
    secondLast = previous
    previous = row
  }
  return previous[b.length] ?? 0
}
