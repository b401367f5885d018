/** Escaping of control characters in names, in each function that formats text for people. */
import test from 'ava'
import { quoteWord } from '../../cli/words.ts'
import { displayName, replaceIds, replaceKnownIds } from '../../names/names.ts'
import { formatProblem } from '../../problems/index.ts'
import { type Repair, recordRepair } from '../../problems/repair.ts'
import { escapeControls, escapeLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'

const name = 'x\u001b[31m\u009b\u202e\u2028\u007f\nPROBLEM'
const escaped = String.raw`x\u001b[31m\u009b\u202e\u2028\u007f\nPROBLEM`

test('control characters become JSON escapes, and other text is unchanged', (t) => {
  t.is(escapeControls(name), escaped)
  t.is(escapeControls(escaped), escaped)
  t.is(JSON.parse(`"${escaped}"`), name)
  const plain = 'Straße שלום 網 👩‍💻 a\\b'
  t.is(escapeControls(plain), plain)
  t.is(escapeLines('a\rb\nc'), 'a\\rb\nc')
})

test('names are escaped in messages, tables and CLI output, but not as values', (t) => {
  const id = 'a'.repeat(64)
  const names = new Map([[id, name]])
  t.is(displayName(id, names), name)
  t.is(replaceIds(`bridge ${id}\nnext`, names), `bridge ${escaped}\nnext`)
  t.is(replaceKnownIds(id, names), escaped)
  t.true(formatProblem({ code: 'router-link-missing', network: name }).includes(escaped))
  const repairs: Repair[] = []
  recordRepair(repairs, 1, name)
  t.is(repairs[0]?.what, escaped)
  t.deepEqual(table(['A', 'B'], [[name, 'b']]), [
    `${'A'.padEnd(escaped.length)}  B`,
    `${escaped}  b`,
  ])
  t.is(quoteWord(name), `"${escaped}"`)
  t.is(quoteWord('a\u001b'), String.raw`"a\u001b"`)
})
