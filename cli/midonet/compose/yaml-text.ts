/** A YAML file as lines, with the nodes that they belong to. Printing a parsed document would reformat the file. */
import {
  type Document,
  isAlias,
  isCollection,
  isMap,
  isNode,
  isPair,
  isScalar,
  LineCounter,
  parseDocument,
  visit,
  type YAMLMap,
  type YAMLSeq,
} from 'yaml'

/** A mapping or a sequence. */
export type Collection = YAMLMap | YAMLSeq

/** Compose reads merge keys, and the Booleans of YAML 1.1. A line that is restored repeats the key of its successor. */
export const yamlOptions = { version: '1.1', uniqueKeys: false, logLevel: 'silent' } as const

const byteOrderMark = '\uFEFF'

/** Returns the key of a pair as Compose reads it, or that of an item such as `KEY=VALUE` in a list of labels. */
export function keyOf(item: unknown): string | undefined {
  if (isPair(item)) return isScalar(item.key) ? item.key.source : undefined
  return isScalar(item) ? item.source?.split('=')[0] : undefined
}

/** Returns the value of a pair, or the item of a sequence itself. */
export function contentOf(item: unknown): unknown {
  return isPair(item) ? item.value : item
}

/** Returns whether a key has nothing after its colon. */
export function isBlank(node: unknown): boolean {
  return node === null || (isScalar(node) && node.range?.[0] === node.range?.[1] && !node.tag)
}

/** A parsed file. Offsets and lines do not count its byte order mark. */
export class YamlText {
  readonly text: string
  /** A line keeps its carriage return. */
  readonly lines: readonly string[]
  readonly document: Document
  readonly #start: string
  readonly #counter = new LineCounter()
  readonly #aliased = new Set<string>()

  constructor(text: string) {
    this.#start = text.startsWith(byteOrderMark) ? byteOrderMark : ''
    this.text = text.slice(this.#start.length)
    this.lines = this.text.split('\n')
    this.document = parseDocument(this.text, { ...yamlOptions, lineCounter: this.#counter })
    visit(this.document, { Alias: (_, { source }) => void this.#aliased.add(source) })
  }

  /** The end of a line in this file, without the line feed. */
  get carriageReturn(): string {
    return this.lines[0]?.endsWith('\r') ? '\r' : ''
  }

  /** Returns the text of this file with other lines. */
  withLines(lines: readonly string[]): string {
    return this.#start + lines.join('\n')
  }

  lineAt(offset: number): number {
    return this.#counter.linePos(offset).line - 1
  }

  indentOf(line: number): number {
    return /^ */.exec(this.lines[line] ?? '')?.[0].length ?? 0
  }

  /** Returns the offset of a node or a pair. */
  startOf(item: unknown): number {
    const node = isPair(item) ? item.key : item
    return (isNode(node) && node.range?.[0]) || 0
  }

  /** Returns the offset after the last character of a node or a pair. Its range may include later comments. */
  endOf(item: unknown): number {
    if (isPair(item)) return this.endOf(isBlank(item.value) ? item.key : item.value)
    if (isCollection(item) && !item.flow && item.items.length > 0)
      return this.endOf(item.items.at(-1))
    let end = (isNode(item) && item.range?.[1]) || 0
    while (/\s/.test(this.text[end - 1] ?? '')) end--
    return end
  }

  /** Returns the first and the last line of a node or a pair. */
  linesOf(item: unknown): readonly [first: number, last: number] {
    return [this.lineAt(this.startOf(item)), this.lineAt(this.endOf(item) - 1)]
  }

  /** Returns whether only the indentation, or the dash of a sequence, precedes an item. */
  startsLine(item: unknown): boolean {
    const start = this.startOf(item)
    return /^ *(- +)?$/.test(this.text.slice(this.text.lastIndexOf('\n', start - 1) + 1, start))
  }

  /** Returns the rest of a line. */
  after(offset: number): string {
    const end = this.text.indexOf('\n', offset)
    return this.text.slice(offset, end < 0 ? undefined : end).replace(/\r$/, '')
  }

  /** Returns whether a change of a node would also change another place. */
  isShared(node: unknown): boolean {
    return isNode(node) && node.anchor !== undefined && this.#aliased.has(node.anchor)
  }

  /** Returns the value of a node, with its aliases and merge keys resolved. */
  resolve(node: unknown): unknown {
    // The default limit of aliases is too low for a file whose services all share their settings.
    return isNode(node) ? node.toJS(this.document, { maxAliasCount: -1 }) : undefined
  }

  /** Returns whether a path leads to a value without passing an alias, a merge key or a shared anchor. */
  isDirect(path: readonly string[]): boolean {
    let node: unknown = this.document.contents
    for (const key of path) {
      const item = isCollection(node) ? node.items.find((one) => keyOf(one) === key) : undefined
      node = contentOf(item)
      if (item === undefined || isAlias(node) || this.isShared(node)) return false
    }
    return true
  }

  /** Returns the value at a path, as it is written there. A list of labels counts as a mapping. */
  read(path: readonly string[]): unknown {
    let node: unknown = this.document.contents
    let at = 0
    for (; at < path.length && isMap(node); at++) {
      const pair = node.items.find((item) => keyOf(item) === path[at])
      if (pair === undefined) break
      node = pair.value
    }
    return path.slice(at).reduce(fieldOf, this.resolve(node))
  }
}

function fieldOf(value: unknown, key: string): unknown {
  if (Array.isArray(value))
    return value.find((item) => String(item).startsWith(`${key}=`))?.slice(key.length + 1)
  return typeof value === 'object' && value !== null && Object.hasOwn(value, key)
    ? Reflect.get(value, key)
    : undefined
}
