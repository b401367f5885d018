/** Endless, huge and deeply nested input. */

import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { readSettings } from '../../core/settings.ts'
import { parseJson } from '../../text/json.ts'
import { cli } from '../lab/bundle.ts'

const dir = mkdtempSync(join(tmpdir(), 'midonet-oversized-'))
test.after.always(() => rmSync(dir, { recursive: true }))

test('a settings file is refused with its cause', (t) => {
  const file = join(dir, 'midonet.json')
  for (const [value, message] of [
    [`${'['.repeat(200_000)}${']'.repeat(200_000)}`, /line 1: nesting is deeper than 200 levels/],
    [`"${'x'.repeat(20e6)}"`, /at most 1 MiB/],
    [`"${'x'.repeat(1e6)}",`, /flowLimit/],
  ] as const) {
    writeFileSync(file, `{ "flowLimit": ${value} }`)
    t.true(t.throws(() => readSettings({}, file), { message }).message.length < 500)
  }
  t.throws(() => readSettings({}, '/dev/zero'), { message: /at most 1 MiB/ })
})

test('a truncated export with a long string names its line', (t) => {
  t.throws(() => parseJson(`[\n"${'x\\n'.repeat(7e6)}`), {
    message: /line 2: a string has no closing/,
  })
})

for (const line of [
  'cli apply /dev/zero',
  'cli',
  'cluster join -',
  'cluster restore -',
  'policy set a --file -',
])
  test(`midonet ${line} refuses endless input`, (t) => {
    const script = `${process.execPath} ${cli} ${line} </dev/zero`
    const { status, stderr } = spawnSync('sh', ['-c', script], {
      env: { MIDONET_RUN_DIR: dir },
      encoding: 'utf8',
    })
    t.regex(stderr, /^.* at most \d+ MiB; check that it is the right file\n$/)
    t.not(status, 0)
  })
