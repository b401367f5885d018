/** The commands, options and settings that a released version's help listed are still accepted. */
import { execFileSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { describeSettings } from '../../agent/settings.ts'
import { built } from '../../packaging/project.ts'
import { fixtureOf, releases } from './releases.ts'

/** The commands and options in a help text; those of `midonet agent` carry that prefix. */
function wordsOf(help: string): readonly string[] {
  return help.split(/^(?=Usage: )/m).flatMap((page) => {
    const command = /^Usage: ([a-z ]+) \[/.exec(page)?.[1]
    const entries = page.matchAll(/^ {2}(?:(-\w), )?((?:--)?[a-z][a-z-]*)/gm)
    return [...entries].flatMap(([, ...words]) =>
      words.filter(Boolean).map((word) => `${command} ${word}`),
    )
  })
}

/** Each setting of a help text with its default, which closes its description in parentheses. */
function defaultsOf(help: string): Record<string, string | undefined> {
  const entries = help.matchAll(/^ {2}(MIDONET_\w+)\n.*\((.*)\)$/gm)
  return Object.fromEntries([...entries].map(([, name, value]) => [name, value]))
}

for (const release of releases.filter((one) => existsSync(fixtureOf(one, 'help.txt')))) {
  const before = readFileSync(fixtureOf(release, 'help.txt'), 'utf8')

  test(`the commands and options of ${release} still exist`, (t) => {
    const help = (...words: string[]) =>
      execFileSync(process.execPath, [join(built, 'cli.js'), ...words, '--help'], {
        encoding: 'utf8',
      })
    const now = wordsOf(help() + help('agent'))
    for (const word of ['midonet status', 'midonet -V', 'midonet agent --clean'])
      t.true(wordsOf(before).includes(word), word)
    t.deepEqual(
      wordsOf(before).filter((word) => !now.includes(word)),
      [],
    )
  })

  test(`the settings of ${release} still exist and have the same defaults`, (t) => {
    t.is(Object.keys(defaultsOf(before)).length, before.match(/^ {2}MIDONET_/gm)?.length ?? -1)
    const now = describeSettings().map(([name, , value]) => [name, value])
    t.like(Object.fromEntries(now), defaultsOf(before))
  })
}
