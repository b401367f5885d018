/** Handling of typographic and invisible characters that editors put into pasted text. */

/** Signs of no width, which come along when text is copied from a page, and control characters. */
const invisible = /(?![\t\n\r])[\p{Cf}\p{Cc}]/gu
/** What makes a terminal's text coloured. */
const colours = new RegExp(`${String.fromCharCode(27)}\\[[\\d;?]*[A-Za-z]`, 'g')

/** Quotes of each kind, the plain one first. */
export const quotes = { double: '"\u201C\u201D\u201E\u201F', single: "'\u2018\u2019\u201A\u201B" }
/** Hyphens, dashes and the minus sign, all of which stand for `-`. */
export const dashes = /[\u2010-\u2015\u2212]/g

export function withoutInvisible(text: string): string {
  return text.replaceAll(colours, '').replaceAll(invisible, '')
}

/** A word without the quotes around it. */
export function unquote(word: string): string {
  const all = quotes.double + quotes.single
  const isQuoted = word.length > 2 && all.includes(word.charAt(0)) && all.includes(word.slice(-1))
  return isQuoted ? word.slice(1, -1) : word
}

/** Returns the word that the user most likely meant, or undefined if none is similar. */
export function closest(typed: string, words: readonly string[]): string | undefined {
  const most = Math.min(2, Math.floor(typed.length / 3))
  const near = words
    .map((word) => ({ word, distance: distanceOf(typed.toLowerCase(), word.toLowerCase()) }))
    .filter(({ distance }) => distance <= most)
    .sort((a, b) => a.distance - b.distance)
  return near[0]?.word
}

/** Letters to add, take away, change or swap with the next (optimal string alignment). */
function distanceOf(a: string, b: string): number {
  let before: readonly number[] = []
  let last = Array.from({ length: b.length + 1 }, (_, at) => at)
  for (let i = 1; i <= a.length; i++) {
    const row = [i]
    for (let j = 1; j <= b.length; j++) {
      const isSame = a[i - 1] === b[j - 1]
      const [left = 0, above = 0, corner = 0] = [row[j - 1], last[j], last[j - 1]]
      let least = Math.min(left + 1, above + 1, corner + (isSame ? 0 : 1))
      if (i > 1 && a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1])
        least = Math.min(least, (before[j - 2] ?? 0) + 1)
      row.push(least)
    }
    before = last
    last = row
  }
  return last[b.length] ?? 0
}
