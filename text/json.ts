/**
 * A JSON parser whose errors give the line and a remedy. For handwritten files, it also accepts comments and
 * trailing commas.
 */
import { lineAt, TextError } from './decode.ts'
import { quotes } from './typing.ts'

/** The maximum nesting depth of arrays and objects. */
const depthMax = 200

/** Options of `parseJson`. */
export interface JsonSettings {
  /** Accepts trailing commas and comments (`//`, `#` and block comments). */
  readonly lenient?: boolean
}

/** Parses JSON. @throws TextError with the line and the cause */
export function parseJson(text: string, { lenient = false }: JsonSettings = {}): unknown {
  try {
    const value: unknown = JSON.parse(text)
    // The callers walk a value by recursion.
    if (!isDeeperThan(value, depthMax)) return value
  } catch {
    // The reader finds the line and the cause.
  }
  return new JsonReader(text, lenient).read()
}

function isDeeperThan(value: unknown, levels: number): boolean {
  if (typeof value !== 'object' || value === null) return false
  return levels === 0 || Object.values(value).some((member) => isDeeperThan(member, levels - 1))
}

class JsonReader {
  readonly #text: string
  readonly #lenient: boolean
  #at = 0

  constructor(text: string, lenient: boolean) {
    this.#text = text
    this.#lenient = lenient
  }

  read(): unknown {
    this.#skip()
    if (this.#at === this.#text.length) throw this.#error('the input is empty')
    const value = this.#value(0)
    this.#skip()
    if (this.#at < this.#text.length)
      throw this.#error(`unexpected ${this.#word()} after the end of the value`)
    return value
  }

  #value(depth: number): unknown {
    this.#skip()
    const char = this.#text.charAt(this.#at)
    if (char === '{' || char === '[') {
      if (depth >= depthMax) throw this.#error(`nesting is deeper than ${depthMax} levels`)
      this.#at++
      return char === '{' ? this.#object(depth) : this.#list(depth)
    }
    if (char === '"') return this.#string()
    const word = /^[^\s,:{}[\]"/#]+/.exec(this.#text.slice(this.#at, this.#at + 400))?.[0] ?? ''
    if (/^(?:true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?)$/.test(word)) {
      this.#at += word.length
      return JSON.parse(word)
    }
    throw this.#unexpected('a value')
  }

  #object(depth: number): object {
    const entries: [string, unknown][] = []
    while (!this.#atEnd('}', entries.length)) {
      if (this.#text.charAt(this.#at) !== '"') throw this.#unexpected('a name')
      const name = this.#string()
      this.#skip()
      if (this.#text.charAt(this.#at) !== ':')
        throw this.#error(`a colon is missing after "${name}"`)
      this.#at++
      entries.push([name, this.#value(depth + 1)])
    }
    // As in JSON.parse, `__proto__` becomes an ordinary property.
    return Object.fromEntries(entries)
  }

  #list(depth: number): readonly unknown[] {
    const values: unknown[] = []
    while (!this.#atEnd(']', values.length)) values.push(this.#value(depth + 1))
    return values
  }

  /** Consumes the closing bracket and returns true, or consumes the separator before the next member. */
  #atEnd(end: string, count: number): boolean {
    this.#skip()
    const char = this.#text.charAt(this.#at)
    if (char === end) {
      this.#at++
      return true
    }
    if (char === '') throw this.#error(`the input ends before ${end}`)
    if (count === 0) return false
    if (char !== ',') throw this.#error(`a comma is missing before ${this.#word()}`)
    const comma = this.#at++
    this.#skip()
    if (this.#text.charAt(this.#at) !== end) return false
    if (!this.#lenient) throw this.#error(`trailing comma before ${end}; remove it`, comma)
    this.#at++
    return true
  }

  #string(): string {
    // A regular expression would overflow the stack on a long string.
    let end = this.#at + 1
    for (; this.#text.charAt(end) !== '"'; end += this.#text.charAt(end) === '\\' ? 2 : 1)
      if (end >= this.#text.length || this.#text.charAt(end) === '\n')
        throw this.#error('a string has no closing "')
    const literal = this.#text.slice(this.#at, end + 1)
    try {
      const value: string = JSON.parse(literal)
      this.#at += literal.length
      return value
    } catch {
      const problem = literal.includes('\\')
        ? 'a backslash must be escaped: \\\\'
        : 'a string contains a control character, such as Tab; write \\t'
      throw this.#error(`${literal.slice(0, 40)}: ${problem}`)
    }
  }

  /** Skips white space, and comments in lenient mode. */
  #skip(): void {
    const blank = /(?:\s+|\/\/.*|#.*|\/\*[\s\S]*?\*\/)*/y
    const plain = /\s*/y
    const pattern = this.#lenient ? blank : plain
    pattern.lastIndex = this.#at
    this.#at += pattern.exec(this.#text)?.[0].length ?? 0
  }

  #unexpected(expected: string): TextError {
    const char = this.#text.charAt(this.#at)
    if (char === '') return this.#error(`the input ends where ${expected} is expected`)
    if (/^(?:\/\/|\/\*|#)/.test(this.#text.slice(this.#at, this.#at + 2)))
      return this.#error('JSON does not allow comments; remove the comment')
    if (quotes.double.includes(char) || quotes.single.includes(char))
      return this.#error(`${char} is not a valid quotation mark; use " on both sides`)
    const word = this.#word()
    if (/^(?:true|false|null)$/i.test(word)) return this.#error(`write ${word.toLowerCase()}`)
    return this.#error(`invalid ${expected.slice(2)} ${word}; strings and names need "quotes"`)
  }

  #word(): string {
    return /^(?:[^\s,:{}[\]]{1,40}|.)/s.exec(this.#text.slice(this.#at))?.[0] ?? ''
  }

  #error(problem: string, at = this.#at): TextError {
    return new TextError(lineAt(this.#text, at), problem)
  }
}
