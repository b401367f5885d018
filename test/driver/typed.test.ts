/** Token files and request bodies in the formats that editors and shells produce. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { readTokens, scopeOf } from '../../api/token.ts'
import { rest } from '../api/client.ts'
import { startAgent } from './agent.ts'

const token = 'aB3-'.repeat(8)

function save(t: ExecutionContext, content: string | Buffer): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-tokens-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  writeFileSync(join(dir, 'tokens'), content, { mode: 0o600 })
  return join(dir, 'tokens')
}

const files: Readonly<Record<string, string | Buffer>> = {
  plain: `write ${token}\n`,
  'with a byte-order mark and CRLF': `\uFEFFwrite ${token}\r\n`,
  'with quotes': `write "${token}"`,
  'with typographic quotes': `write \u201C${token}\u201D`,
  'in capitals, with a comment': `WRITE ${token} # of the CI`,
  'with a comment in Latin-1': Buffer.from(`# für alle\nwrite ${token}`, 'latin1'),
}

for (const [name, content] of Object.entries(files))
  test(`a token file ${name} is accepted`, (t) => {
    const tokens = readTokens(save(t, content))
    t.is(scopeOf(tokens, `Bearer ${token}`), 'write')
    t.is(scopeOf(tokens, `Bearer ${token}x`), undefined)
  })

test('a token file in UTF-16 is rejected with its name and a remedy', (t) => {
  const file = save(t, Buffer.from(`\uFEFFwrite ${token}\r\n`, 'utf16le'))
  t.throws(() => readTokens(file), { message: /tokens: line 1: .*UTF-16.*save it as UTF-8$/ })
})

test('a token that is sent with its quotes is accepted', (t) => {
  t.is(scopeOf(readTokens(save(t, `read "${token}"`)), `Bearer "${token}"`), 'read')
})

test('a token that no HTTP header can carry is rejected with its line and character', (t) => {
  const file = save(t, `# tokens\nwrite ${token.slice(0, 5)}\u2013${token}\n`)
  t.throws(() => readTokens(file), {
    message: /line 2: the token contains "–" \(U\+2013\) at position 6/,
  })
})

test('a body is decoded, and invalid JSON is rejected with line and cause', async (t) => {
  const { apiSocketPath: path, store } = await startAgent(t)
  const body = '\uFEFF{ "name": "shop", "adminUp": true }'
  t.is((await rest(path, 'POST', '/v1/router', { body })).status, 201)
  t.is(store.list('router')[0]?.name, 'shop')
  const broken = await rest(path, 'POST', '/v1/router', {
    body: '{ "name": "b",\n "adminUp": true, }',
  })
  t.is(broken.status, 400)
  t.deepEqual(broken.body, {
    code: 'INVALID_REQUEST',
    message: 'the body is not valid JSON: line 2: trailing comma before }; remove it',
  })
  const commented = await rest(path, 'POST', '/v1/router', { body: '{} // all' })
  t.is(commented.status, 400)
})
