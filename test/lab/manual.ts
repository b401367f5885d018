/** The commands of the manual, so that tests run them as they are written. */
import { readFileSync } from 'node:fs'

/** The indented blocks below a heading of a page, such as `docs/install.md`. */
export function commandsOf(page: string, heading: string): readonly string[] {
  const text = readFileSync(new URL(`../../../${page}`, import.meta.url), 'utf8')
  const section = text.split(/^#+ /m).find((one) => one.startsWith(`${heading}\n`))
  const blocks = section?.match(/(^ {4}.*\n)+/gm)
  if (!blocks) throw new RangeError(`${page} has no commands below "${heading}"`)
  return blocks.map((block) => block.replaceAll(/^ {4}/gm, ''))
}
