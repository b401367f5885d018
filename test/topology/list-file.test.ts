/** References to stored lists, and the files of their entries. */
import test from 'ava'
import { parseList } from '../../topology/policy/list.ts'
import { parseJobFile, parseStoredEntries, wordsOfFile } from '../../topology/policy/list-file.ts'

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
    '* a.example:443/tls; db:5432\n;;\n',
    '  - a.example:443/tls\n+ db:5432',
  ])
    t.deepEqual(read(text), ['a.example:443/tls', 'db:5432'], text)
  t.deepEqual([read('# nothing was used\n'), read('none\n')], [[], []])
})

test("a job's file has references and expected denials", (t) => {
  t.deepEqual(parseJobFile('@npm A.example:443\n- !*.B.example !wpad # c\nnone'), {
    allowed: ['@npm', 'a.example:443'],
    expected: ['*.b.example', 'wpad'],
  })
  for (const line of ['! a.example', '!a.example b.example', '!@npm', '!!a.example'])
    t.throws(() => parseJobFile(`\n${line}`), { message: /^line 2: / })
})

test('a list has 2,000 DNS names, but only 256 rules', (t) => {
  const list = (length: number, entryOf: (at: number) => string) =>
    parseStoredEntries(Array.from({ length }, (_, at) => entryOf(at + 1)))
  t.is(list(2_000, (at) => `n${at}.example:443`).length, 2_000)
  t.throws(() => list(2_001, (at) => `n${at}.example:443`), { message: /at most 2000/ })
  t.throws(() => list(257, (at) => `a.example:${at}`), { message: /at most 256/ })
  t.throws(() => list(2_000, (at) => `${'n'.repeat(59)}${at}.example`), { message: /characters/ })
})

test('an error in a file names its line', (t) => {
  for (const [text, message] of [
    ['db\r\nhttps://a.example/x', /^line 2: invalid entry .* write a.example:443$/],
    ['Allowed hosts\ndb', /^line 1: "Allowed hosts" is not one entry/],
    ['db\n\n@other', /^line 3: a stored list cannot refer to another/],
    ['none\ndb', /"none" cannot be combined/],
    ['Host\ndb', /^line 1: "Host" may be a heading/],
    ['"Internet";;', /may be a heading/],
    ['db\n; old.example:443', /^line 2: .* may contain a comment/],
    ['"; old.example:443"', /may contain a comment/],
    ['a.example:443 ;old.example', /may contain a comment/],
    ['// old.example:443', /may contain a comment/],
    ['a.example:443 \u2013 b.example', /may contain a comment/],
    ['!a.example', /only midonet run --allow-file/],
    ['a.example,443', /write a.example:443$/],
    ['a.example: 443', /as in a.example:443$/],
    ['a.example:443/tsl', /write a.example:443$/],
    ['a.example:8443/tsl', /write a.example:8443\/tls$/],
    ['a.example:https/tls', /as in a.example:443\/tls$/],
    ['a.example/path', /to allow the whole server, write a.example:443$/],
    ['store*.blob.example:443/tls', /every name in the domain with \*.blob.example:443\/tls$/],
  ] as const)
    t.throws(() => read(text), { message })
})
