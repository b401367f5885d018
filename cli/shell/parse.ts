/**
 * The command parser. The verb may precede or follow the object:
 *
 *   line  := [VERB] path [attributes] | path VERB [path] [attributes]
 *   path  := COLLECTION [OBJECT] ( COLLECTION [OBJECT] )*
 *
 * The parser also reports what may follow, which is the basis of Tab completion. Alternative spellings
 * (ROUTERS, --name, name=value) are only tried if the strict parse fails.
 */
import { closest } from '../../text/typing.ts'
import { syntaxError } from '../error.ts'
import { anyCollection, childrenOf, findCollection } from '../resource/catalog.ts'
import type { Collection } from '../resource/collection.ts'
import type { Attribute } from '../resource/field.ts'

/** The operation of a command. */
export type Verb = 'show' | 'list' | 'create' | 'delete' | 'set' | 'clear' | 'describe'

/** The spellings of the verbs. `add` is a synonym for `create`. */
const verbs: Readonly<Record<string, Verb>> = {
  show: 'show',
  list: 'list',
  create: 'create',
  add: 'create',
  delete: 'delete',
  set: 'set',
  clear: 'clear',
  describe: 'describe',
}
/** All verb spellings. */
export const verbWords = Object.keys(verbs)

/** One element of an object path. */
export interface Step {
  readonly collection: Collection
  /** An alias, an id or a name. */
  readonly object: string | undefined
}

/** An attribute and its value as they appear in a command. */
export interface TypedValue {
  readonly name: string
  readonly text: string
  readonly not: boolean
  /** The device in a qualified port reference, such as `port router R port P`. */
  readonly device?: Step
}

/** A parsed command. */
export interface ParsedCommand {
  readonly verb: Verb
  readonly path: readonly Step[]
  readonly values: readonly TypedValue[]
  /** The attribute names of a `show` or `clear` command. */
  readonly names: readonly string[]
}

/** A kind of word that may follow. */
export type Expected =
  | { readonly kind: 'verb' }
  | { readonly kind: 'collection'; readonly of: string | undefined }
  | { readonly kind: 'object'; readonly path: readonly Step[] }
  | {
      readonly kind: 'attribute'
      readonly collection: Collection
      readonly used: readonly string[]
    }
  | { readonly kind: 'value'; readonly attribute: Attribute; readonly path: readonly Step[] }

interface Walk {
  verb: Verb | undefined
  readonly path: { collection: Collection; object: string | undefined }[]
  readonly values: TypedValue[]
  readonly names: string[]
  /** The attribute that is waiting for its value. */
  pending: Attribute | undefined
  /** True if alternative spellings are accepted. */
  readonly isLenient: boolean
}

/** Parses the words of one command. @throws CliError code `SYNTAX` */
export function parseCommand(words: readonly string[]): ParsedCommand {
  try {
    return commandOf(walkWords(words, false))
  } catch (error) {
    try {
      return commandOf(walkWords(words, true))
    } catch {
      throw error
    }
  }
}

function commandOf(walk: Walk): ParsedCommand {
  const { verb, path, values, names, pending } = walk
  if (pending !== undefined || path.length === 0) throw syntaxError([])
  const last = path.at(-1)
  if (verb === undefined) {
    if (last?.object === undefined) throw syntaxError([], `expected one of ${verbWords.join(', ')}`)
    return { verb: 'show', path, values, names }
  }
  const wantsObject = verb === 'show' || verb === 'set' || verb === 'clear' || verb === 'delete'
  const isMember = last?.collection.alias === undefined
  if (
    wantsObject &&
    last?.object === undefined &&
    !((isMember || verb === 'delete') && values.length > 0)
  )
    throw syntaxError([], 'expected the name, id or alias of an object')
  if (verb === 'set' && values.length === 0) throw syntaxError([], 'ATTRIBUTE VALUE')
  if (verb === 'clear' && names.length === 0) throw syntaxError([], 'ATTRIBUTE')
  return { verb, path, values, names }
}

/** Returns what may follow the words, or nothing if they already contain an error. */
export function expectedAfter(words: readonly string[]): readonly Expected[] {
  try {
    return expectationsOf(walkWords(words, false))
  } catch {
    return []
  }
}

function walkWords(words: readonly string[], isLenient: boolean): Walk {
  const lists = { path: [], values: [], names: [] }
  const walk: Walk = { verb: undefined, ...lists, pending: undefined, isLenient }
  for (let index = 0; index < words.length; ) {
    const rest = words.slice(index)
    const taken = takePhrase(walk, rest) || Number(step(walk, rest[0] ?? '', rest[1]))
    if (taken === 0) throw syntaxError(rest.map(shorten), suggest(walk, rest[0] ?? ''))
    index += taken
  }
  return walk
}

/** Consumes a phrase of several words, and returns the number of words consumed. */
function takePhrase(walk: Walk, [word, object, below, port]: readonly string[]): number {
  const { pending, path, verb } = walk
  const last = path.at(-1)
  if (pending?.refers === 'port' && below === 'port' && port !== undefined) {
    const collection =
      word === 'router' || word === 'bridge' ? findCollection(word, undefined) : undefined
    if (collection === undefined) return 0
    const device = { collection, object }
    walk.values.push({ name: pending.name, text: port, not: false, device })
    walk.pending = undefined
    return 4
  }
  // This handles the form `chain name NAME add rule`.
  const isNamed = verb === undefined && last?.object === undefined && word === 'name'
  if (!isNamed || last === undefined || object === undefined) return 0
  if (findAttribute(last.collection, word) === undefined) return 0
  last.object = object
  return 2
}

/** Limits a word in a message, because the input may be a wrong file with one long line. */
function shorten(word: string): string {
  return word.length > 200 ? `${word.slice(0, 200)}...` : word
}

/** Suggests a valid word with a similar spelling. */
function suggest(walk: Walk, word: string): string | undefined {
  const parent =
    walk.path.length === 0 && walk.verb !== 'describe' ? anyCollection(word)?.parent : undefined
  if (parent !== undefined)
    return `a ${word} belongs to a ${parent}; start the command with ${parent} ${parent.toUpperCase()}`
  const words = expectationsOf(walk).flatMap((expected) => {
    if (expected.kind === 'verb') return verbWords
    if (expected.kind === 'collection') return childrenOf(expected.of).map(({ name }) => name)
    return expected.kind === 'attribute'
      ? expected.collection.attributes.map(({ name }) => name)
      : []
  })
  const meant = closest(word, words)
  return meant === undefined || meant === word ? undefined : `did you mean ${meant}?`
}

/** Looks up a word exactly. In lenient mode, it also tries other cases, option syntax and plurals. */
function find<T>(walk: Walk, word: string, among: (word: string) => T | undefined): T | undefined {
  const found = among(word)
  if (found !== undefined || !walk.isLenient) return found
  const plain = word.toLowerCase().replace(/^--?/, '').replaceAll('_', '-')
  return among(plain) ?? among(plain.replace(/ies$/, 'y')) ?? among(plain.replace(/s$/, ''))
}

/** Consumes one word. Returns false if the word is not valid at this position. */
function step(walk: Walk, word: string, next: string | undefined): boolean {
  if (walk.pending !== undefined) return takeValue(walk, walk.pending, word)
  const last = walk.path.at(-1)
  const attributed = walk.values.length > 0 || walk.names.length > 0
  if (!attributed) {
    const context =
      last === undefined || last.object !== undefined ? last?.collection.name : undefined
    if (last === undefined || last.object !== undefined) {
      const collection = find(walk, word, (name) => findCollection(name, context))
      if (collection !== undefined) {
        walk.path.push({ collection, object: undefined })
        return true
      }
    }
    if (walk.verb === undefined) {
      const verb =
        verbOf(word) ?? find(walk, word, (name) => (isVerb(name) ? verbs[name] : undefined))
      if (verb !== undefined && !isAlias(last, word) && !isNameBefore(last, word, next)) {
        walk.verb = verb
        return true
      }
    }
    if (last !== undefined && last.object === undefined && isObject(walk, last, word, next)) {
      last.object = word
      return true
    }
  }
  return last !== undefined && takeAttribute(walk, last.collection, word)
}

/** Returns true if the word after a collection identifies an object. */
function isObject(
  walk: Walk,
  { collection }: Step,
  word: string,
  next: string | undefined,
): boolean {
  // An attribute name is never an object, as in `bridge create name dhcp`.
  if (findAttribute(collection, word) !== undefined) return false
  if (walk.verb !== 'create' && walk.verb !== 'list') return true
  // After `create` or `list`, an object can only be the parent of a following collection.
  return next !== undefined && findCollection(next, collection.name) !== undefined
}

function isAlias(last: Step | undefined, word: string): boolean {
  return last?.object === undefined && last?.collection.alias !== undefined
    ? new RegExp(`^([a-z0-9-]+:)*${last.collection.alias}\\d+$`).test(word)
    : false
}

/** Detects an object name that is also a verb prefix, as in `chain c add rule`. */
function isNameBefore(last: Step | undefined, word: string, next: string | undefined): boolean {
  const wantsObject = last?.object === undefined && last?.collection.alias !== undefined
  return wantsObject && !isVerb(word) && next !== undefined && isVerb(next)
}

function isVerb(word: string): boolean {
  return Object.hasOwn(verbs, word)
}

/** Resolves a verb or a verb prefix. The first matching verb wins. */
function verbOf(word: string): Verb | undefined {
  if (isVerb(word)) return verbs[word]
  const full = word === '' ? undefined : verbWords.find((candidate) => candidate.startsWith(word))
  return full === undefined ? undefined : verbs[full]
}

function findAttribute({ attributes }: Collection, name: string): Attribute | undefined {
  return attributes.find((attribute) => attribute.name === name)
}

function takeAttribute(walk: Walk, collection: Collection, word: string): boolean {
  const [name = '', value] = walk.isLenient ? word.split(/=(.*)/s) : [word]
  const attribute = find(walk, name, (word) => findAttribute(collection, word))
  if (attribute === undefined || walk.verb === undefined) return false
  switch (walk.verb) {
    case 'show':
      if (walk.names.length > 0) return false
      walk.names.push(attribute.name)
      return true
    case 'clear':
      if (attribute.readOnly === true) return false
      walk.names.push(attribute.name)
      return true
    case 'describe':
      return false
    case 'create':
    case 'set':
      if (attribute.readOnly === true) return false
      break
    case 'list':
    case 'delete':
      break
  }
  walk.pending = attribute
  return value === undefined || value === '' || takeValue(walk, attribute, value)
}

function takeValue(walk: Walk, attribute: Attribute, word: string): boolean {
  const not = word.startsWith('!')
  if (not && attribute.invertible !== true) return false
  walk.values.push({ name: attribute.name, text: not ? word.slice(1) : word, not })
  walk.pending = undefined
  return true
}

function expectationsOf(walk: Walk): readonly Expected[] {
  const { verb, path, values, names, pending } = walk
  if (pending !== undefined) return [{ kind: 'value', attribute: pending, path }]
  const last = path.at(-1)
  const expected: Expected[] = []
  const attributed = values.length > 0 || names.length > 0
  if (!attributed) {
    if (verb === undefined && (last === undefined || last.collection !== undefined))
      expected.push({ kind: 'verb' })
    if (last === undefined) expected.push({ kind: 'collection', of: undefined })
    else if (last.object === undefined && last.collection.alias !== undefined) {
      if (verb !== 'create' && verb !== 'describe') expected.push({ kind: 'object', path })
    } else if (childrenOf(last.collection.name).length > 0)
      expected.push({ kind: 'collection', of: last.collection.name })
  }
  if (last !== undefined && verb !== undefined && verb !== 'describe')
    expected.push({ kind: 'attribute', collection: last.collection, used: usedOf(walk) })
  return expected
}

function usedOf({ values, names }: Walk): readonly string[] {
  return [...values.map(({ name }) => name), ...names]
}
