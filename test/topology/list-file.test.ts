/** References to stored lists, and the files of their entries. */
import test from 'ava'
import { parseList } from '../../topology/policy/list.ts'
import { parseStoredEntries, wordsOfFile } from '../../topology/policy/list-file.ts'

const read = (text: string) => parseStoredEntries(wordsOfFile(text))

test('a list keeps its references in both directions', (t) => {
  for (const direction of ['ingress', 'egress'] as const)
    t.deepEqual(parseList('@npm, db:5432 @Job-42 @npm', direction), ['@npm', 'db:5432', '@job-42'])
  t.throws(() => parseList('@npm:443', 'egress'), { message: /their own ports; write @npm$/ })
  for (const text of ['@', '@@a', '@-a', `@${'a'.repeat(64)}`])
    t.throws(() => parseList(text, 'egress'), { message: /the name of a stored list/ })
})

test('a file may have comments, any line ends, bullets, quotes and separators', (t) => {
  for (const text of [
    'a.example:443/tls\ndb:5432',
    '# one, "two"\r\nA.example.:443/tls # 3 connections\r\n\r\n\tdb:5432#x\r\n\u001a',
    'a.example:443/tls\rdb:5432\rdb:5432\r',
    '- "a.example:443/tls"\n\u2022 \u201cdb:5432\u201d\u00a0\n',
    '"# a, b";;\n"a.example:443/tls";"";\ndb:5432,\n',
    'a.example:443/tls db:5432 # on one line',
  ])
    t.deepEqual(read(text), ['a.example:443/tls', 'db:5432'], text)
  t.deepEqual([read('# nothing was used\n'), read('none\n')], [[], []])
})

test('an error in a file names its line', (t) => {
  for (const [text, message] of [
    ['db\r\nhttps://a.example/x', /^line 2: invalid entry .* write a.example:443$/],
    ['Allowed hosts\ndb', /^line 1: "Allowed hosts" is not one entry/],
    ['db\n\n@other', /^line 3: a stored list cannot refer to another/],
    ['none\ndb', /"none" cannot be combined/],
  ] as const)
    t.throws(() => read(text), { message })
})
