/** The comments that mark MidoNet's lines in a user's file, and the removal of those lines. */
import { isCollection, isMap } from 'yaml'
import { type Collection, contentOf, keyOf, YamlText } from './yaml-text.ts'

/** The marks are a stored format. */
export const marks = {
  /** Ends a line that a command has written. */
  added: ' # midonet:added',
  /** Starts a line of the user's that has been turned into a comment. */
  replaced: '# midonet:replaced ',
  /** Ends the first part of a user's line, which was split so that an item of a flow collection has its own line. */
  split: ' # midonet:split',
  /** The first line of a file that a command has created. */
  created: '# midonet:created this file. "midonet enforce --remove" takes its lines out.',
} as const

/** Returns whether a text has any mark. */
export function hasMarks(text: string): boolean {
  return Object.values(marks).some((mark) => text.includes(mark))
}

/** Returns whether a command has written an item. */
export function isAdded(file: YamlText, item: unknown): boolean {
  return file.startsLine(item) && file.lines[file.linesOf(item)[0]]?.includes(marks.added) === true
}

/** Returns the comment that the user has written on the first line of an added item, as a line of its own. */
export function commentOf(file: YamlText, item: unknown): readonly string[] {
  const [first] = file.linesOf(item)
  const line = (file.lines[first] ?? '').replace(marks.added, ' # ').trimEnd()
  // No value that a command writes has a space before this sign.
  const comment = line.slice(line.indexOf(' #')).replace(/^[ #]+|[ #]+$/g, '')
  return comment === ''
    ? []
    : [`${' '.repeat(file.indentOf(first))}# ${comment}${file.carriageReturn}`]
}

/** Returns a file as it would be without the commands, or undefined if it would not exist. */
export function withoutMarks(text: string): string | undefined {
  if (!hasMarks(text)) return text
  const file = new YamlText(text.replaceAll(marks.replaced, ''))
  const { contents } = file.document
  const removed: Removed = new Map()
  if (isCollection(contents)) sweep(file, contents, removed)
  const lines = remainingLines(file, removed).filter((line) => !line.startsWith(marks.created))
  const rest = file
    .withLines(lines)
    .replaceAll(marks.added, '')
    // A comment must follow a space.
    .replaceAll(new RegExp(`${marks.split}(\\r?\\n *(?![ #]))?`, 'g'), '')
  return text.includes(marks.created) && rest.trim() === '' ? undefined : rest
}

/** Returns the values that the commands have written into a file. */
export function addedSettings(
  text: string,
): readonly { readonly path: readonly string[]; readonly value: unknown }[] {
  const file = new YamlText(text)
  const below = (node: unknown, parent: readonly string[]): ReturnType<typeof addedSettings> =>
    (isCollection(node) ? node.items : []).flatMap((item) => {
      const path = [...parent, keyOf(item) ?? '']
      const [first, last] = file.linesOf(item)
      const content = contentOf(item)
      if (isCollection(content) && first < last) return below(content, path)
      if (!isAdded(file, item)) return []
      const value = file.resolve(content)
      return [{ path, value: isMap(node) ? value : String(value).replace(/^.*?=/, '') }]
    })
  return below(file.document.contents, [])
}

/** Returns the services of which a file has only added lines. */
export function addedServices(text: string): readonly string[] {
  const file = new YamlText(text)
  const services = file.document.get('services', true)
  return (isMap(services) ? services.items : [])
    .filter((item) => sweepItem(file, item, new Map(), () => true))
    .flatMap((item) => keyOf(item) ?? [])
}

/** Removes some results of `addedServices`. */
export function withoutServices(text: string, names: readonly string[]): string {
  const file = new YamlText(text)
  const { contents } = file.document
  const removed: Removed = new Map()
  const pair = (isMap(contents) ? contents.items : []).find((item) => keyOf(item) === 'services')
  sweepItem(file, pair, removed, (item) => names.includes(keyOf(item) ?? ''))
  return file.withLines(remainingLines(file, removed))
}

/** The removed lines, each with what remains of it. */
type Removed = Map<number, readonly string[]>
type Choice = (item: unknown) => boolean

function remainingLines({ lines }: YamlText, removed: Removed): readonly string[] {
  return lines.flatMap((line, at) => removed.get(at) ?? line)
}

/** Removes the added items of a collection, and returns whether those were all. */
function sweep(
  file: YamlText,
  { items }: Collection,
  removed: Removed,
  isChosen: Choice = () => true,
) {
  return items.map((item) => isChosen(item) && sweepItem(file, item, removed)).every(Boolean)
}

/** An added key stays if the user has written a setting below it. */
function sweepItem(file: YamlText, item: unknown, removed: Removed, isChosen?: Choice): boolean {
  const [first, last] = file.linesOf(item)
  const content = contentOf(item)
  const isNested = isCollection(content) && first < last
  const isEmpty = !isNested || sweep(file, content, removed, isChosen)
  if (!isEmpty || !isAdded(file, item)) return false
  if (!isNested) for (let at = first; at <= last; at++) removed.set(at, [])
  else if (content.flow) removed.set(last, [])
  removed.set(first, commentOf(file, item))
  return true
}
