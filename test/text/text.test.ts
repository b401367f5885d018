/** Decoding of text files and parsing of handwritten JSON. */
import test from 'ava'
import { damagedLine, decodePieces, decodeText } from '../../text/decode.ts'
import { parseJson } from '../../text/json.ts'

const text = 'erste Zeile: Straße\nline 2'

/** The same text in the encodings that editors write. */
const encodings: Readonly<Record<string, Buffer>> = {
  'UTF-8': Buffer.from(text),
  'UTF-8 with a BOM': Buffer.from(`\uFEFF${text}`),
  'UTF-16LE with a BOM': Buffer.from(`\uFEFF${text}`, 'utf16le'),
  'UTF-16LE': Buffer.from(text, 'utf16le'),
  'UTF-16BE with a BOM': Buffer.from(`\uFEFF${text}`, 'utf16le').swap16(),
  'UTF-16BE': Buffer.from(text, 'utf16le').swap16(),
}

for (const [name, bytes] of Object.entries(encodings))
  test(`a file in ${name} is decoded in one piece and byte by byte`, async (t) => {
    t.is(decodeText(bytes), text)
    const pieces = async function* () {
      for (const byte of bytes) yield Buffer.of(byte)
    }
    let all = ''
    for await (const piece of decodePieces(pieces())) all += piece
    t.is(all, text)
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
  const file = `# first
{
  // where "hosts" meet
  "a": [1, 2,], /* both
  lines */ "b": "// no comment, http://x#y", # here
}
`
  t.deepEqual(parseJson(file, { lenient: true }), { a: [1, 2], b: '// no comment, http://x#y' })
  t.throws(() => parseJson(file), { message: /^line 1: JSON does not allow comments/ })
})

const mistakes: readonly (readonly [text: string, expected: string])[] = [
  ['', 'line 1: the input is empty'],
  ['{\n "a": 1,\n}', 'line 2: trailing comma before }; remove it'],
  ['{\n "a": 1\n "b": 2}', 'line 3: a comma is missing before "b"'],
  ['{ \u201Ca\u201D: 1 }', 'line 1: \u201C is not a valid quotation mark; use " on both sides'],
  ["{ 'a': 1 }", 'line 1: \' is not a valid quotation mark; use " on both sides'],
  ['{ "a" 1 }', 'line 1: a colon is missing after "a"'],
  ['{ a: 1 }', 'line 1: invalid name a; strings and names need "quotes"'],
  ['{ "a": True }', 'line 1: write true'],
  ['{ "a": yes }', 'line 1: invalid value yes; strings and names need "quotes"'],
  ['{ "a": 20 000 }', 'line 1: a comma is missing before 000'],
  ['{ "a": "C:\\dir" }', 'line 1: "C:\\dir": a backslash must be escaped: \\\\'],
  ['{ "a": "b\n}', 'line 1: a string has no closing "'],
  ['{ "a": 1 ', 'line 1: the input ends before }'],
  ['{}\n{}', 'line 2: unexpected { after the end of the value'],
  ['a: 1', 'line 1: invalid value a; strings and names need "quotes"'],
]

for (const [wrong, expected] of mistakes)
  test(`an error is reported with its line: ${expected}`, (t) => {
    t.throws(() => parseJson(wrong), { code: 'INVALID_TEXT', message: expected })
  })
