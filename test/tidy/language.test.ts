/** Rejects phrases that paraphrase a concept instead of naming it, in all docs, strings and comments. */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'

const root = new URL('../../..', import.meta.url).pathname

/** Each phrase with its standard replacement. Words that are often correct, such as "answer", are not listed. */
const phrases: readonly (readonly [RegExp, string])[] = [
  [/\bway (out|in)\b/, 'egress or ingress'],
  [/\banew\b/, 'again, or a verb with re-'],
  [/\brests? on\b/, 'depend on'],
  [/\b(that|which|what) stands?\b(?! for\b)/, 'existing or established'],
  [/\btabulator\b/, 'Tab'],
  [/\bout of reach\b/, 'unreachable'],
  [/\b(writes?|wrote|written) down\b/, 'persist or store'],
  [/\bastray\b/, 'hairpin'],
  [/\bthe original['’]s\b/, "Midokura's"],
  [/\b(some|no|every)body\b/, 'the name of the actor'],
  [/\b(tells?|told|telling)\b/, 'report, notify or advertise'],
  [/\b(hears?|heard|hearing)\b/, 'receive or handle'],
  [/\b(goes|go|went) on\b/, 'continue'],
  [/\ball (is )?well\b/, 'no problems'],
]

/** Text that a standard or a released version defines. */
const exceptions: readonly RegExp[] = [/who-has \S+ tell\b/g, /\bhasWayOut\b/g]

/** The folders and files with generated content, released fixtures, or the list above. */
const skipped =
  /^(\.git|node_modules|build|package-lock\.json|LICENSE|test\/compat\/[0-9a-f]{7}|test\/tidy\/language\.test\.ts)$|(^|\/)(__pycache__|\.mypy_cache)$/

function filesIn(folder: string): string[] {
  return readdirSync(join(root, folder), { withFileTypes: true }).flatMap((entry) => {
    const path = join(folder, entry.name)
    if (skipped.test(path)) return []
    return entry.isDirectory() ? filesIn(path) : entry.isFile() ? [path] : []
  })
}

/** Finds the phrases in a text, also inside camelCase identifiers and across the lines of a comment. */
function findPhrases(text: string): string[] {
  const words = exceptions
    .reduce((rest, exception) => rest.replace(exception, ''), text)
    .replace(/([a-z])([A-Z])/g, '$1 $2')
    .replaceAll('_', ' ')
    .replace(/\n\s*(\*|\/\/|#)? */g, ' ')
    .toLowerCase()
  return phrases.flatMap(([pattern, replacement]) =>
    [...words.matchAll(new RegExp(pattern, 'g'))].map(({ index, 0: phrase }) => {
      const context = words.slice(Math.max(0, index - 20), index + phrase.length + 20)
      return `"${phrase}" in "${context}": use ${replacement}`
    }),
  )
}

test('no file uses a phrase in place of the standard term', (t) => {
  const files = filesIn('')
  for (const path of ['README.md', 'agent/run.ts', 'test/wait.ts']) t.true(files.includes(path))
  t.deepEqual(
    files.flatMap((path) =>
      findPhrases(readFileSync(join(root, path), 'utf8')).map((found) => `${path}: ${found}`),
    ),
    [],
  )
})

test('phrases are found in prose, identifiers and wrapped comments', (t) => {
  for (const text of ['The WAY OUT column', 'const isWayOut = 1', '// flows that rest\n  // on it'])
    t.is(findPhrases(text).length, 1, text)
  for (const text of ['a heartbeat', 'the gateway in use', 'who-has 10.0.0.1 tell 10.0.0.2'])
    t.deepEqual(findPhrases(text), [], text)
})
