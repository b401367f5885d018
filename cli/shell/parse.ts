/**
 * From words to a command. Verb first or object first, as people type:
 *
 *   line  := [VERB] path [attributes] | path VERB [path] [attributes]
 *   path  := COLLECTION [OBJECT] ( COLLECTION [OBJECT] )*
 *
 * The walk also says what could come next, which is what the tabulator offers. Only a line that is
 * nothing else is read in other spellings, too: ROUTERS, --name, name=value.
 */
import { closest } from '../../text/typing.ts'
import { syntaxError } from '../error.ts'
import { childrenOf, findCollection } from '../resource/catalog.ts'
import type { Collection } from '../resource/collection.ts'
import type { Attribute } from '../resource/field.ts'

export type Verb = 'show' | 'list' | 'create' | 'delete' | 'set' | 'clear' | 'describe'

/** Every word for a verb; `add` is another one for create. */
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
export const verbWords = Object.keys(verbs)

export interface Step {
  readonly collection: Collection
  /** An alias, an id or a name. */
  readonly object: string | undefined
}

export interface TypedValue {
  readonly name: string
  readonly text: string
  readonly not: boolean
  /** Of `port router R port P`: the router. */
  readonly device?: Step
}

export interface ParsedCommand {
  readonly verb: Verb
  readonly path: readonly Step[]
  readonly values: readonly TypedValue[]
  /** Of show and clear. */
  readonly names: readonly string[]
}

/** What may stand next. */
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
  /** An attribute whose value is to come. */
  pending: Attribute | undefined
  /** Other spellings are taken. */
  readonly isLenient: boolean
}

/** @throws CliError code `SYNTAX` */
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
    if (last?.object === undefined) throw syntaxError([], `${verbWords.join(', ')}?`)
    return { verb: 'show', path, values, names }
  }
  const wantsObject = verb === 'show' || verb === 'set' || verb === 'clear' || verb === 'delete'
  const isMember = last?.collection.alias === undefined
  if (wantsObject && last?.object === undefined && !(isMember && values.length > 0))
    throw syntaxError([], 'which object?')
  if (verb === 'set' && values.length === 0) throw syntaxError([], 'ATTRIBUTE VALUE')
  if (verb === 'clear' && names.length === 0) throw syntaxError([], 'ATTRIBUTE')
  return { verb, path, values, names }
}

/** What could follow the words; empty when they are wrong already. */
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
    const taken = takeTogether(walk, rest) || Number(step(walk, rest[0] ?? '', rest[1]))
    if (taken === 0) throw syntaxError(rest, meantBy(walk, rest[0] ?? ''))
    index += taken
  }
  return walk
}

/** Words that mean one thing together; returns how many. */
function takeTogether(walk: Walk, [word, object, below, port]: readonly string[]): number {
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
  // `chain name NAME add rule`.
  const isNamed = verb === undefined && last?.object === undefined && word === 'name'
  if (!isNamed || last === undefined || object === undefined) return 0
  if (findAttribute(last.collection, word) === undefined) return 0
  last.object = object
  return 2
}

/** What could stand there and is spelled nearly so. */
function meantBy(walk: Walk, word: string): string | undefined {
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

/** Looks for a word as it stands, then in capitals, as an option and in the plural. */
function find<T>(walk: Walk, word: string, among: (word: string) => T | undefined): T | undefined {
  const found = among(word)
  if (found !== undefined || !walk.isLenient) return found
  const plain = word.toLowerCase().replace(/^--?/, '').replaceAll('_', '-')
  return among(plain) ?? among(plain.replace(/ies$/, 'y')) ?? among(plain.replace(/s$/, ''))
}

/** Takes one word in; false when it fits nowhere. */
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

/** Whether a word after a collection names an object of it. */
function isObject(
  walk: Walk,
  { collection }: Step,
  word: string,
  next: string | undefined,
): boolean {
  // `bridge create name dhcp` names a bridge, whatever else `dhcp` may be.
  if (findAttribute(collection, word) !== undefined) return false
  if (walk.verb !== 'create' && walk.verb !== 'list') return true
  // Only one that something is listed or made below.
  return next !== undefined && findCollection(next, collection.name) !== undefined
}

function isAlias(last: Step | undefined, word: string): boolean {
  return last?.object === undefined && last?.collection.alias !== undefined
    ? new RegExp(`^([a-z0-9-]+:)*${last.collection.alias}\\d+$`).test(word)
    : false
}

/** `chain c add rule`: an object whose name begins a verb. */
function isNameBefore(last: Step | undefined, word: string, next: string | undefined): boolean {
  const wantsObject = last?.object === undefined && last?.collection.alias !== undefined
  return wantsObject && !isVerb(word) && next !== undefined && isVerb(next)
}

function isVerb(word: string): boolean {
  return Object.hasOwn(verbs, word)
}

/** Whole words, or the beginning of one: the first that it could be. */
function verbOf(word: string): Verb | undefined {
  if (isVerb(word)) return verbs[word]
  const full = word === '' ? undefined : verbWords.find((one) => one.startsWith(word))
  return full === undefined ? undefined : verbs[full]
}

function findAttribute({ attributes }: Collection, name: string): Attribute | undefined {
  return attributes.find((attribute) => attribute.name === name)
}

function takeAttribute(walk: Walk, collection: Collection, word: string): boolean {
  const [name = '', value] = walk.isLenient ? word.split(/=(.*)/s) : [word]
  const attribute = find(walk, name, (one) => findAttribute(collection, one))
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
