/**
 * A reader for the manual's Markdown, so that tests run its commands exactly as they are written.
 * A fenced block of type `sh` contains commands. A `text` block directly after it is their output.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { project } from '../../../packaging/project.ts'

/** A block of shell commands. */
export interface Example {
  readonly commands: string
  /** An excerpt of the output, in which `...` represents omitted text. */
  readonly output: string | undefined
}

/** A heading and the text up to the next heading of any level. */
export interface Section {
  readonly heading: string
  readonly text: string
}

/** Reads a file by its path in the repository. */
export function readProjectFile(path: string): string {
  return readFileSync(join(project, path), 'utf8')
}

/** Splits a page at its headings. A comment in a fenced block is not a heading. */
export function sectionsOf(page: string): readonly Section[] {
  const sections: { heading: string; text: string }[] = []
  let isFenced = false
  for (const line of readProjectFile(page).split('\n')) {
    if (line.trimStart().startsWith('```')) isFenced = !isFenced
    const heading = isFenced ? undefined : /^#+ (.*)/.exec(line)?.[1]
    const current = sections.at(-1)
    if (heading !== undefined) sections.push({ heading, text: '' })
    else if (current !== undefined) current.text += `${line}\n`
  }
  return sections
}

/** Returns the text below a heading. @throws RangeError if the page lacks the heading */
export function sectionOf(page: string, heading: string): string {
  const section = sectionsOf(page).find((candidate) => candidate.heading === heading)
  if (section === undefined) throw new RangeError(`${page} lacks the heading "${heading}"`)
  return section.text
}

/** Returns the examples below a heading, or those of the whole page. @throws RangeError if there are none */
export function examplesOf(page: string, heading?: string): readonly Example[] {
  const text = heading === undefined ? readProjectFile(page) : sectionOf(page, heading)
  const blocks = [...text.matchAll(/^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```$)?/gms)]
  if (blocks.length === 0) throw new RangeError(`${page} has no commands below "${heading}"`)
  return blocks.map(([, commands = '', output]) => ({ commands, output }))
}

/** Returns the command blocks below a heading. */
export function commandsOf(page: string, heading: string): readonly string[] {
  return examplesOf(page, heading).map(({ commands }) => commands)
}

/** Returns a pattern that matches the output of an example, whatever the widths of its columns. */
export function outputPattern(output: string): RegExp {
  const literal = (part: string) =>
    part
      .trim()
      .replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&')
      .replaceAll(/\s+/g, '\\s+')
  return new RegExp(output.split('...').map(literal).join('.*'), 's')
}
