/** Decoding of text files and parsing of handwritten JSON. */
import test from 'ava'
import { damagedLine, decodeText } from '../../text/decode.ts'
import { parseJson } from '../../text/json.ts'
import { closest } from '../../text/typing.ts'

const text = 'erste Zeile: Straße\nline 2'

test('a byte-order mark is removed', (t) => {
  for (const mark of ['', '\uFEFF']) t.is(decodeText(Buffer.from(mark + text)), text)
})

test('UTF-16 is refused with a remedy', (t) => {
  for (const mark of ['', '\uFEFF']) {
    const encode = () => Buffer.from(mark + text, 'utf16le')
    for (const bytes of [encode(), encode().swap16()])
      t.throws(() => decodeText(bytes), { message: /^line 1: .*UTF-16.*save it as UTF-8$/ })
  }
})

test('the line with invalid bytes is reported', (t) => {
  t.is(damagedLine(decodeText(Buffer.from(text, 'latin1'))), 1)
  t.is(damagedLine(text), undefined)
})

test('every truncation of valid JSON causes a text error', (t) => {
  const whole = '{"a": [1, -2.5e3, true, null, "x\\n\\u00e9"], "b": {"c": {}, "d": []}}'
  t.deepEqual(parseJson(whole), JSON.parse(whole))
  for (let end = 0; end < whole.length; end++)
    t.throws(() => parseJson(whole.slice(0, end)), { code: 'INVALID_TEXT' }, whole.slice(0, end))
  t.throws(() => parseJson('['.repeat(100_000)), { message: /deeper than 200 levels/ })
})

test('settings files may have comments and trailing commas', (t) => {
  const file = `// first
{
  // where "hosts" meet
  "a": [1, 2,], /* both
  lines */ "b": "// no comment, http://x#y", // here
}
`
  t.deepEqual(parseJson(file, { lenient: true }), { a: [1, 2], b: '// no comment, http://x#y' })
  t.throws(() => parseJson(file), { message: /^line 1: JSON does not allow comments/ })
})

test('a # in a settings file is refused with its line', (t) => {
  for (const end of ['\n', '\r\n'])
    for (const line of ['# "a": 1', '#a', '"a": 1 # one', '"a": true, # it\'s "on'])
      t.throws(() => parseJson(['{', line, '}'].join(end), { lenient: true }), {
        message: 'line 2: # does not start a comment; use //',
      })
})

test('a key of a settings file does not set the prototype', (t) => {
  const file = '{ "__proto__": { "a": 1 } }'
  t.deepEqual(parseJson(file, { lenient: true }), JSON.parse(file))
})

test('a long word is not compared with short ones', (t) => {
  const words = Array.from({ length: 50 }, (_, at) => `keyword${at}`)
  const before = process.cpuUsage()
  t.is(closest('a'.repeat(900_000), words), undefined)
  t.true(process.cpuUsage(before).user < 1e6)
  t.is(closest('keywo1', words), 'keyword1')
})

const mistakes: readonly (readonly [text: string, expected: string])[] = [
  ['', 'line 1: the input is empty'],
  ['{\n "a": 1,\n}', 'line 2: trailing comma before }; remove it'],
  ['{\n "a": 1\n "b": 2}', 'line 3: a comma is missing before "b"'],
  ['{ \u201Ca\u201D: 1 }', 'line 1: \u201C is not a valid quotation mark; use " on both sides'],
  ["{ 'a': 1 }", 'line 1: \' is not a valid quotation mark; use " on both sides'],
  ['{ "a" 1 }', 'line 1: a colon is missing before 1'],
  ['{\u00A0"a": 1 }', 'line 1: the character U+00A0 is invalid outside a string; remove it'],
  ['{ b: 1 }', 'line 1: invalid value b; strings and names need "quotes"'],
  ['{ "a": True }', 'line 1: write true'],
  ['{ "a": yes }', 'line 1: invalid value yes; strings and names need "quotes"'],
  ['{ "a": 20 000 }', 'line 1: a comma is missing before 0'],
  ['{ "a": "C:\\dir" }', 'line 1: "C:\\dir": a backslash must be escaped: \\\\'],
  ['{ "a": "b\n}', 'line 1: a string has no closing "'],
  ['{ "a": 1 ', 'line 1: the input ends too early; add the missing value or bracket'],
  ['{}\n{}', 'line 2: unexpected { after the end of the value'],
  ['a: 1', 'line 1: invalid value a; strings and names need "quotes"'],
]

for (const [wrong, expected] of mistakes)
  test(`an error is reported with its line: ${expected}`, (t) => {
    t.throws(() => parseJson(wrong), { code: 'INVALID_TEXT', message: expected })
  })
