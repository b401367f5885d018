/**
 * A JSON parser whose errors give the line and a remedy. For handwritten files, it also accepts comments and
 * trailing commas.
 */
import { lineAt, TextError } from './decode.ts'
import { quotes } from './typing.ts'

/** Deeper lists and objects are refused. */
const depthMax = 200

export interface JsonOptions {
  /** Comments (`//`, `#`, between slashes and stars) and commas at the end are no mistakes. */
  readonly lenient?: boolean
}

/** @throws TextError that names line and cause */
export function parseJson(text: string, { lenient = false }: JsonOptions = {}): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return new JsonReader(text, lenient).read()
  }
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
    if (this.#at === this.#text.length) throw this.#wrong('the input is empty')
    const value = this.#value(0)
    this.#skip()
    if (this.#at < this.#text.length)
      throw this.#wrong(`unexpected ${this.#word()} after the end of the value`)
    return value
  }

  #value(depth: number): unknown {
    this.#skip()
    const letter = this.#text.charAt(this.#at)
    if (letter === '{' || letter === '[') {
      if (depth >= depthMax) throw this.#wrong(`nesting is deeper than ${depthMax} levels`)
      this.#at++
      return letter === '{' ? this.#object(depth) : this.#list(depth)
    }
    if (letter === '"') return this.#string()
    const word = /^[^\s,:{}[\]"/#]+/.exec(this.#text.slice(this.#at, this.#at + 400))?.[0] ?? ''
    if (/^(?:true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?)$/.test(word)) {
      this.#at += word.length
      return JSON.parse(word)
    }
    throw this.#unexpected('a value')
  }

  #object(depth: number): object {
    const entries: [string, unknown][] = []
    while (!this.#ends('}', entries.length)) {
      if (this.#text.charAt(this.#at) !== '"') throw this.#unexpected('a name')
      const name = this.#string()
      this.#skip()
      if (this.#text.charAt(this.#at) !== ':')
        throw this.#wrong(`a colon is missing after "${name}"`)
      this.#at++
      entries.push([name, this.#value(depth + 1)])
    }
    // As JSON.parse does: `__proto__` is a name like others.
    return Object.fromEntries(entries)
  }

  #list(depth: number): readonly unknown[] {
    const values: unknown[] = []
    while (!this.#ends(']', values.length)) values.push(this.#value(depth + 1))
    return values
  }

  /** Whether a list or object ends here; else what stands between two of its members is passed. */
  #ends(end: string, count: number): boolean {
    this.#skip()
    const letter = this.#text.charAt(this.#at)
    if (letter === end) {
      this.#at++
      return true
    }
    if (letter === '') throw this.#wrong(`the input ends before ${end}`)
    if (count === 0) return false
    if (letter !== ',') throw this.#wrong(`a comma is missing before ${this.#word()}`)
    const comma = this.#at++
    this.#skip()
    if (this.#text.charAt(this.#at) !== end) return false
    if (!this.#lenient) throw this.#wrong(`trailing comma before ${end}; remove it`, comma)
    this.#at++
    return true
  }

  #string(): string {
    const found = /"(?:[^"\\\n]|\\.)*"/y
    found.lastIndex = this.#at
    const [literal] = found.exec(this.#text) ?? []
    if (literal === undefined) throw this.#wrong('a string has no closing "')
    try {
      const value: string = JSON.parse(literal)
      this.#at += literal.length
      return value
    } catch {
      const problem = literal.includes('\\')
        ? 'a backslash must be escaped: \\\\'
        : 'a string contains a control character, such as Tab; write \\t'
      throw this.#wrong(`${literal.slice(0, 40)}: ${problem}`)
    }
  }

  /** Goes to the next letter that counts. */
  #skip(): void {
    const blank = /(?:\s+|\/\/.*|#.*|\/\*[\s\S]*?\*\/)*/y
    const plain = /\s*/y
    const pattern = this.#lenient ? blank : plain
    pattern.lastIndex = this.#at
    this.#at += pattern.exec(this.#text)?.[0].length ?? 0
  }

  #unexpected(wanted: string): TextError {
    const letter = this.#text.charAt(this.#at)
    if (letter === '') return this.#wrong(`the input ends where ${wanted} is expected`)
    if (/^(?:\/\/|\/\*|#)/.test(this.#text.slice(this.#at, this.#at + 2)))
      return this.#wrong('JSON does not allow comments; remove the comment')
    if (quotes.double.includes(letter) || quotes.single.includes(letter))
      return this.#wrong(`${letter} is not a valid quotation mark; use " on both sides`)
    const word = this.#word()
    if (/^(?:true|false|null)$/i.test(word)) return this.#wrong(`write ${word.toLowerCase()}`)
    return this.#wrong(`invalid ${wanted.slice(2)} ${word}; strings and names need "quotes"`)
  }

  #word(): string {
    return /^(?:[^\s,:{}[\]]{1,40}|.)/s.exec(this.#text.slice(this.#at))?.[0] ?? ''
  }

  #wrong(problem: string, at = this.#at): TextError {
    return new TextError(lineAt(this.#text, at), problem)
  }
}
