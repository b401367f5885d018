/** The changes of settings in a user's YAML file. Every change is marked, so that marks.ts can take it back. */
import { isDeepStrictEqual } from 'node:util'
import { isAlias, isCollection, isMap, isNode, isSeq, stringify, visit } from 'yaml'
import { groupBy } from '../../../topology/group-by.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { commentOf, isAdded, marks } from './marks.ts'
import { type Collection, contentOf, isBlank, keyOf, YamlText } from './yaml-text.ts'

/** A value for a path. Compose replaces the variables in it. */
export interface Setting {
  readonly path: readonly string[]
  readonly value: unknown
  /** Whether it gets the tag `!override`, so that Compose does not merge it with the values of earlier files. */
  readonly overrides?: boolean
}

/** A file cannot have a setting without a change of something else. The message gives the reason. */
export class EditError extends Error {
  override readonly name = 'EditError'
  readonly code = 'NOT_EDITABLE'
}

/** The layout of the items of a collection. */
interface Style {
  readonly indent: number
  readonly isFlow: boolean
  readonly isList?: boolean
}

const step = 2

/** Returns a file with some settings. @throws EditError */
export function withSettings(text: string, settings: readonly Setting[]): string {
  const editor = new Editor(text, settings)
  const split = editor.splitText()
  return (split === undefined ? editor : new Editor(split, settings)).editedText()
}

class Editor {
  readonly #file: YamlText
  /** The offsets at which a line must be split first. */
  readonly #splits = new Set<number>()
  readonly #replaced = new Map<number, readonly string[]>()
  /** The new lines after each line. Those of inner collections come first. */
  readonly #inserted = new Map<number, readonly string[]>()

  constructor(text: string, settings: readonly Setting[]) {
    this.#file = new YamlText(text)
    const { document, lines } = this.#file
    const { contents, errors } = document
    if (errors[0] !== undefined) throw new EditError(errors[0].message.replace(/:?\n.*/s, ''))
    if (isCollection(contents)) this.#edit(contents, settings, 0)
    else
      this.#insert(
        lines.length - (lines.at(-1) === '' ? 2 : 1),
        render(settings, 0, { indent: 0, isFlow: false }),
      )
  }

  splitText(): string | undefined {
    const file = this.#file
    if (this.#splits.size === 0) return undefined
    let { text } = file
    for (const at of [...this.#splits].sort((a, b) => b - a)) {
      const indent = ' '.repeat(file.indentOf(file.lineAt(at)) + step)
      text = `${text.slice(0, at)}${marks.split}${file.carriageReturn}\n${indent}${text.slice(at)}`
    }
    return file.withLines([text])
  }

  editedText(): string {
    const after = (at: number) => this.#inserted.get(at) ?? []
    return this.#file.withLines([
      ...after(-1),
      ...this.#file.lines.flatMap((line, at) => [
        ...(this.#replaced.get(at) ?? [line]),
        ...after(at),
      ]),
    ])
  }

  #edit(collection: Collection, settings: readonly Setting[], depth: number): void {
    const missing: Setting[] = []
    for (const [key, own] of groupBy(settings, ({ path }) => path[depth] ?? '')) {
      const item = collection.items.find((one) => keyOf(one) === key)
      const [{ path } = { path: [] }] = own
      const isLeaf = path.length === depth + 1
      const place = path.slice(0, depth + 1).join('.')
      if (!isLeaf && isSeq(collection)) throw new EditError(`${place} is an item of a list`)
      if (item === undefined) {
        // The new key would hide all that the merge key gives it.
        if (!isLeaf && this.#isMerged(collection, key)) throw sharedError(place)
        missing.push(...own)
      } else if (isLeaf) this.#setLeaf(collection, item, own, depth)
      else if (isAlias(contentOf(item)) || this.#file.isShared(contentOf(item)))
        throw sharedError(place)
      else this.#descend(collection, item, own, depth)
    }
    if (missing.length > 0) this.#add(collection, render(missing, depth, this.#styleOf(collection)))
  }

  #isMerged(collection: Collection, key: string): boolean {
    const hasMerge = collection.items.some((item) => keyOf(item) === '<<')
    return hasMerge && Object.hasOwn(fieldsOf(this.#file.resolve(collection)), key)
  }

  #descend(parent: Collection, item: unknown, own: readonly Setting[], depth: number): void {
    const file = this.#file
    const content = contentOf(item)
    const [line] = file.linesOf(item)
    if (isCollection(content) && content.items.length > 0) this.#edit(content, own, depth + 1)
    else if (isBlank(content) && !parent.flow)
      this.#insert(
        line,
        render(own, depth + 1, { indent: file.indentOf(line) + step, isFlow: false }),
      )
    else this.#replace(parent, item, render(own, depth, this.#styleOf(parent)))
  }

  #setLeaf(parent: Collection, item: unknown, own: readonly Setting[], depth: number): void {
    const file = this.#file
    const [{ path, value } = { path: [], value: undefined }] = own
    const content = contentOf(item)
    const wanted = isMap(parent) ? value : `${path.at(-1)}=${value}`
    if (isDeepStrictEqual(file.resolve(content), wanted)) return
    if (isNode(content))
      visit(content, (_, node) => {
        if (file.isShared(node)) throw sharedError(path.join('.'))
      })
    this.#replace(parent, item, render(own, depth, this.#styleOf(parent)))
  }

  #styleOf(collection: Collection): Style {
    const file = this.#file
    const isFlow = collection.flow === true
    const line = file.lineAt(file.startOf(isFlow ? collection : collection.items[0]))
    return { indent: file.indentOf(line) + (isFlow ? step : 0), isFlow, isList: isSeq(collection) }
  }

  /** The new items of a flow collection come first, because its last item may lack a comma. */
  #add(collection: Collection, lines: readonly string[]): void {
    const file = this.#file
    if (collection.flow) this.#splitAfter(file.startOf(collection) + 1)
    this.#insert(file.linesOf(collection)[collection.flow ? 0 : 1], lines)
  }

  #replace(parent: Collection, item: unknown, lines: readonly string[]): void {
    const file = this.#file
    const [first, last] = file.linesOf(item)
    if (parent.flow) {
      const end = file.endOf(item)
      if (!file.startsLine(item)) this.#splits.add(file.startOf(item))
      this.#splitAfter(end + (/^:? *,?/.exec(file.after(end))?.[0].length ?? 0))
    }
    const isOwn = isAdded(file, item)
    const asComment = (line: string) => {
      const column = Math.min(file.indentOf(first), /^ */.exec(line)?.[0].length ?? 0)
      return line.slice(0, column) + marks.replaced + line.slice(column)
    }
    const former = isOwn ? [] : file.lines.slice(first, last + 1).map(asComment)
    for (let at = first; at <= last; at++) this.#replaced.set(at, [])
    this.#replaced.set(first, [
      ...(isOwn ? commentOf(file, item) : []),
      ...this.#ended(lines),
      ...former,
    ])
  }

  #splitAfter(offset: number): void {
    const rest = this.#file.after(offset)
    if (!/^\s*(#|$)/.test(rest)) this.#splits.add(offset + rest.search(/\S/))
  }

  #insert(line: number, lines: readonly string[]): void {
    this.#inserted.set(line, [...(this.#inserted.get(line) ?? []), ...this.#ended(lines)])
  }

  #ended(lines: readonly string[]): readonly string[] {
    return lines.map((line) => line + this.#file.carriageReturn)
  }
}

function sharedError(place: string): EditError {
  return new EditError(`${place} is shared through an anchor`)
}

/** Returns the marked lines of some settings, from one level of their paths. */
function render(settings: readonly Setting[], depth: number, style: Style): readonly string[] {
  const { indent, isFlow, isList } = style
  const line = (text: string) => `${' '.repeat(indent)}${text}${marks.added}`
  const comma = isFlow ? ',' : ''
  return [...groupBy(settings, ({ path }) => path[depth] ?? '')].flatMap(([key, own]) => {
    const [{ path, value, overrides } = { path: [], value: undefined }] = own
    const start = `${scalarOf(key, false)}:${overrides && path.length === depth + 1 ? ' !override' : ''}`
    if (path.length > depth + 1) {
      const inner = render(own, depth + 1, { indent: indent + step, isFlow })
      return isFlow ? [line(`${start} {`), ...inner, line('},')] : [line(start), ...inner]
    }
    if (isList) return line(`${isFlow ? '' : '- '}${scalarOf(`${key}=${value}`, true)}${comma}`)
    if (isFlow || typeof value !== 'string' || !value.endsWith('\n'))
      return line(`${start} ${scalarOf(value, isFlow)}${comma}`)
    const rows = value.split('\n').slice(0, -1)
    return [line(`${start} |`), ...rows.map((row) => row && ' '.repeat(indent + step) + row)]
  })
}

/** Returns a value on one line, so that YAML 1.1 and 1.2 read it alike, and no sign in it looks like a comment. */
function scalarOf(value: unknown, isQuoted: boolean): string {
  return stringify(value, {
    version: '1.1',
    directives: false,
    compat: 'core',
    collectionStyle: 'flow',
    flowCollectionPadding: false,
    lineWidth: 0,
    doubleQuotedAsJSON: true,
    defaultKeyType: 'PLAIN',
    defaultStringType: isQuoted || /[\n#]/.test(String(value)) ? 'QUOTE_DOUBLE' : 'PLAIN',
  })
    .trimEnd()
    .replaceAll(' #', ' \\u0023')
}
