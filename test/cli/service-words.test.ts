/** The splitting of `midonet run --service`, compared with that of `sh`. */
import { execFileSync } from 'node:child_process'
import test from 'ava'
import { parseServices } from '../../cli/midonet/run/invocation.ts'
import fc from '../fast-check.ts'

/** Returns the words after the image. */
async function split(text: string): Promise<readonly string[] | undefined> {
  const [service] = await parseServices([`db=image ${text}`])
  return service?.words.slice(1)
}

function splitInShell(text: string): readonly string[] {
  const output = execFileSync('sh', ['-fc', `printf '%s\\0' image ${text}`], { encoding: 'utf8' })
  return output.split('\0').slice(1, -1)
}

for (const text of [
  String.raw`-e "P=a\b"`,
  String.raw`sh -c "printf %s\n a"`,
  '-e T=a\u2013b',
  '-e N=O\u2019Brien',
  '-e P=a\u200Bb\u00A0c',
  String.raw`--health-cmd "pg_isready -U \$USER" '\$USER' \$USER "\\\$"`,
  '"\\`date\\`"',
  String.raw`'it'\''s' '' a""b "\"" a\ #b`,
  'a \\\n b "c\\\nd" \'e\\\nf\'',
  "a#b '#' # it's a comment",
])
  test(`a service is split as by sh: ${JSON.stringify(text)}`, async (t) => {
    t.deepEqual(await split(text), splitInShell(text))
  })

test('any mix of quotes and escapes is split as by sh', async (t) => {
  const textOf = (...units: string[]) =>
    fc.string({ unit: fc.constantFrom(...units), maxLength: 4 })
  const escapes = [...'$`"\'\\\n n#'].map((character) => `\\${character}`)
  const part = fc.oneof(
    textOf(...'a#* \t\u2019', ...escapes),
    textOf(...'a#$`"\\ \n').map((text) => `'${text}'`),
    textOf(..."a#' \n", ...escapes).map((text) => `"${text}"`),
  )
  const texts = fc.sample(fc.array(part, { maxLength: 6 }), { numRuns: 300 })
  // A line after a comment would be another command.
  for (const text of texts.map((parts) => parts.join('')).filter((text) => !/#.*\n/.test(text)))
    t.deepEqual(await split(text), splitInShell(text), text)
})

test('a service has no expansions or operators', async (t) => {
  t.deepEqual(await split(`$HOME "$HOME" a$'b' * ~ a|b;`), [
    '$HOME',
    '$HOME',
    'a$b',
    '*',
    '~',
    'a|b;',
  ])
})

test('a comment ends with its line', async (t) => {
  t.deepEqual(await split('a # first\n b'), ['a', 'b'])
})

test('an open quote is refused without the value, which may be a password', async (t) => {
  for (const text of ['"secret', "'secret", 'secret\\'])
    await t.throwsAsync(split(text), { message: /^--service db: (?!.*secret).*unterminated quote/ })
})
