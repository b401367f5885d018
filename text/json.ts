/**
 * Parsing of JSON, with errors that give the line and a remedy. Handwritten files may also have comments and trailing
 * commas.
 */
import { getNodeValue, parseTree, printParseErrorCode, visit } from 'jsonc-parser'
import { lineAt, TextError } from './decode.ts'
import { codePointOf, quotes } from './typing.ts'

/** The maximum nesting depth of arrays and objects. The callers walk a value by recursion. */
const depthMax = 200

/** Options of `parseJson`. */
export interface JsonSettings {
  /** Accepts trailing commas and comments (`//` and block comments). */
  readonly lenient?: boolean
}

/** Parses JSON. @throws TextError with the line and the cause */
export function parseJson(text: string, { lenient = false }: JsonSettings = {}): unknown {
  if (lenient) {
    check(text, true)
    const tree = parseTree(text)
    // The library's `parse` would assign to `__proto__`. The clone gives the objects their usual prototype.
    return structuredClone(tree && getNodeValue(tree))
  }
  try {
    // A request can have megabytes, for which the library would block the agent much longer.
    const value: unknown = JSON.parse(text)
    if (isDeeperThan(value, depthMax)) check(text, false)
    return value
  } catch (error) {
    check(text, false)
    throw error
  }
}

function isDeeperThan(value: unknown, levels: number): boolean {
  if (typeof value !== 'object' || value === null) return false
  return levels === 0 || Object.values(value).some((member) => isDeeperThan(member, levels - 1))
}

/** Throws the first error of a text. */
function check(text: string, lenient: boolean): void {
  let depth = 0
  const begin = (_at: number, _length: number, line: number) => {
    if (++depth > depthMax)
      throw new TextError(line + 1, `nesting is deeper than ${depthMax} levels`)
  }
  const end = () => void depth--
  visit(
    text,
    {
      onObjectBegin: begin,
      onArrayBegin: begin,
      onObjectEnd: end,
      onArrayEnd: end,
      onError(code, at, length, line) {
        const token = text.slice(at, at + Math.min(length, 40))
        const before = text.slice(0, at).trimEnd()
        if (!lenient && /^[\]}]/.test(token) && before.endsWith(','))
          throw new TextError(
            lineAt(text, before.length),
            `trailing comma before ${token}; remove it`,
          )
        const problem =
          text.trim() === ''
            ? 'the input is empty'
            : describe(printParseErrorCode(code), token, lenient)
        throw new TextError(line + 1, problem)
      },
    },
    { disallowComments: !lenient, allowTrailingComma: lenient },
  )
}

function describe(
  code: ReturnType<typeof printParseErrorCode>,
  token: string,
  lenient: boolean,
): string {
  if (token === '') return 'the input ends too early; add the missing value or bracket'
  if (token.startsWith('#') && lenient) return '# does not start a comment; use //'
  if (token.startsWith('#') || code === 'InvalidCommentToken')
    return 'JSON does not allow comments; remove the comment'
  switch (code) {
    case 'CommaExpected':
      return `a comma is missing before ${token}`
    case 'ColonExpected':
      return `a colon is missing before ${token}`
    case 'EndOfFileExpected':
      return `unexpected ${token} after the end of the value`
    case 'UnexpectedEndOfString':
      return 'a string has no closing "'
    case 'UnexpectedEndOfComment':
      return 'a comment has no closing */'
    case 'InvalidEscapeCharacter':
    case 'InvalidUnicode':
      return `${token}: a backslash must be escaped: \\\\`
    case 'InvalidCharacter':
      return `${token}: a string contains a control character, such as Tab; write \\t`
    default:
      return describeWord(token)
  }
}

function describeWord(word: string): string {
  const first = word.charAt(0)
  if (first !== '"' && (quotes.double + quotes.single).includes(first))
    return `${first} is not a valid quotation mark; use " on both sides`
  const [invisible] = /[\s\p{C}]/u.exec(word) ?? []
  if (invisible !== undefined)
    return `the character ${codePointOf(invisible)} is invalid outside a string; remove it`
  if (/^(?:true|false|null)$/i.test(word)) return `write ${word.toLowerCase()}`
  return `invalid value ${word}; strings and names need "quotes"`
}
