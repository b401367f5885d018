/** CLI attributes that correspond to one field of an object, with their conversions to and from text. */
import type { Change, Item } from '../client.ts'
import { CliError } from '../error.ts'

/** A value from the command line. References are already resolved to ids. An undefined `text` clears the field. */
export interface Value {
  readonly text: string | undefined
  /** True if the value was prefixed with `!`. */
  readonly not: boolean
  /** Creates the referenced object in the same transaction. */
  readonly prerequisite?: Change
}

/** The properties of an attribute that the parser and the printer need. */
export interface Attribute {
  readonly name: string
  readonly readOnly?: boolean
  /** True if lists omit the attribute. */
  readonly hidden?: boolean
  /** True for an alternative spelling, which is accepted but printed as another attribute. */
  readonly synonym?: boolean
  /** True for an attribute that lists include only when they print names. */
  readonly isName?: boolean
  /** Returns the name of a value that scripts get as a number. */
  readonly nameOf?: (text: string) => string | undefined
  /** The form and meaning of the value, for `help`. */
  readonly usage?: string
  readonly invertible?: boolean
  /** The allowed values, for completion. */
  readonly values?: readonly string[]
  /** The collection that the value refers to. Several references are separated by commas. */
  readonly refers?: string
  /** Like `refers`, for a reference whose collection depends on the object. */
  readonly refersOf?: (item: Item) => string
  /** The collections that the value may refer to. The text form is `COLLECTION:ID`. */
  readonly refersToOneOf?: readonly string[]
}

/** An attribute that can be read from an object and optionally written. */
export interface Field extends Attribute {
  read(item: Item): string | undefined
  /** Returns the merge patch that sets the value. @throws CliError code `SYNTAX` */
  write?(value: Value, item: Item | undefined): Readonly<Record<string, unknown>>
}

type Extra = Omit<Attribute, 'name'>

/** Creates an attribute for the field at `path`, with optional conversions. */
export function field(
  name: string,
  path: string,
  {
    decode = textOf,
    encode = (text) => text,
    ...extra
  }: Extra & {
    readonly decode?: (value: unknown) => string | undefined
    readonly encode?: (text: string) => unknown
  } = {},
): Field {
  return {
    name,
    ...extra,
    read: (item) => decode(at(item, path)),
    write: ({ text }) => nest(path, text === undefined ? null : encode(text)),
  }
}

/** Creates an attribute that stores the id of an object in another collection. */
export function reference(
  name: string,
  path: string,
  collection: string,
  extra: Extra = {},
): Field {
  return field(name, path, { refers: collection, ...extra })
}

/** Creates an attribute for a comma-separated list of references. */
export function references(name: string, path: string, collection: string): Field {
  return field(name, path, {
    refers: collection,
    decode: (value) => (Array.isArray(value) && value.length > 0 ? value.join(',') : undefined),
    encode: (text) => text.split(','),
  })
}

/** Creates an attribute for a non-negative integer. */
export function number(name: string, path: string, extra: Extra = {}): Field {
  return field(name, path, { encode: (text) => readNumber(name, text), ...extra })
}

/** Creates an attribute that is `true` or `false`. */
export function flag(name: string, path: string, extra: Extra = {}): Field {
  return field(name, path, {
    values: ['true', 'false'],
    encode: (text) => readChoice(name, text, { true: true, false: false }),
    ...extra,
  })
}

/** The administrative state, `up` or `down`. */
export const state = field('state', 'adminUp', {
  values: ['up', 'down'],
  decode: (value) => (value === undefined ? undefined : value === true ? 'up' : 'down'),
  encode: (text) => readChoice('state', text, { up: true, down: false }),
})

/** Creates an attribute that maps a fixed set of words to stored values. */
export function choice(
  name: string,
  path: string,
  words: Readonly<Record<string, unknown>>,
): Field {
  return field(name, path, {
    values: Object.keys(words),
    decode: (value) => Object.keys(words).find((word) => words[word] === value),
    encode: (text) => readChoice(name, text, words),
  })
}

/** Parses a decimal or hexadecimal integer. @throws CliError code `SYNTAX` */
export function readNumber(name: string, text: string): number {
  const value = Number(text)
  if (/^(0x[0-9a-f]+|\d+)$/i.test(text) && Number.isSafeInteger(value)) return value
  throw new CliError('SYNTAX', `Syntax error at: ${name} ${text} (expected an integer)`)
}

/** Returns the stored value for a word. @throws CliError code `SYNTAX` */
export function readChoice(
  name: string,
  text: string,
  words: Readonly<Record<string, unknown>>,
): unknown {
  if (Object.hasOwn(words, text)) return words[text]
  const list = Object.keys(words).join(', ')
  throw new CliError('SYNTAX', `Syntax error at: ${name} ${text} (expected one of ${list})`)
}

/** Returns the value at a dotted path. */
export function at(item: unknown, path: string): unknown {
  let value = item
  for (const name of path.split('.')) value = isObject(value) ? value[name] : undefined
  return value
}

/** Builds an object that has `value` at a dotted path. */
export function nest(path: string, value: unknown): Readonly<Record<string, unknown>> {
  const [first = '', ...rest] = path.split('.')
  return { [first]: rest.length === 0 ? value : nest(rest.join('.'), value) }
}

/** Returns true if the value is a JSON object and not an array. */
export function isObject(value: unknown): value is Readonly<Record<string, unknown>> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}

/** Converts a value to text. Null and undefined yield undefined. */
export function textOf(value: unknown): string | undefined {
  return value === undefined || value === null ? undefined : String(value)
}

/** Serializes a JSON value with sorted keys, so that equal values have the same text. */
export function canonicalJson(value: unknown): string {
  return JSON.stringify(value ?? null, (_, part) =>
    isObject(part)
      ? Object.fromEntries(Object.entries(part).sort(([a], [b]) => (a < b ? -1 : 1)))
      : part,
  )
}
