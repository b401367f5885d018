/** The commands, options and settings that the help of the latest release listed are still accepted. */

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import type { Command } from 'commander'
import { loadProgram } from '../../cli/midonet/main.ts'
import { describeSettings } from '../../core/settings.ts'
import { isRemovedSetting } from '../../migrations/settings.ts'
import { run } from '../../packaging/command.ts'
import { built } from '../../packaging/project.ts'
import { fixtureOf, latestRelease as release } from './releases.ts'

/** Returns the pages of a help text, each with the words that select it, such as `policy show`. */
function pagesOf(help: string): readonly (readonly [command: string, page: string])[] {
  return help.split(/^(?=Usage: )/m).flatMap((page) => {
    const command = /^Usage: midonet((?: [a-z][a-z-]*)*)/.exec(page)?.[1]
    return command === undefined ? [] : [[command.trim(), page] as const]
  })
}

/** Returns the options, subcommands, aliases and object types on a page. The names of arguments are free to change. */
function wordsOf(page: string): readonly string[] {
  const options = /^ {2}(?:(-\w), | {4})?(--[a-z][a-z\d-]*)/gm
  const names = /^ {2}([a-z][a-z-]*)(?:\|([a-z-]+))?/gm
  // Commands are grouped under various headings.
  const sections = /^(?!Arguments|Options|Example|Exit status|Settings)[A-Z].*:\n( .*\n)+/gm
  const lists = page.match(sections)?.join('') ?? ''
  return [...page.matchAll(options), ...lists.matchAll(names)].flatMap(([, ...words]) =>
    words.filter(Boolean),
  )
}

/** Returns the options, subcommands and aliases that a command accepts today, including the hidden ones. */
function acceptedBy(program: Command, words: string): readonly string[] {
  if (words === 'cli')
    return wordsOf(run(process.execPath, [join(built, 'cli.js'), 'cli', '--help']))
  let command: Command | undefined = program
  for (const word of words.split(' ').filter(Boolean))
    command = command?.commands.find((command) =>
      [command.name(), ...command.aliases()].includes(word),
    )
  if (command === undefined) return []
  return [
    ...['-h', '--help', ...(command.commands.length > 0 ? ['help'] : [])],
    ...command.options.flatMap(({ short, long }) => [short ?? [], long ?? []].flat()),
    ...command.commands.flatMap((command) => [command.name(), ...command.aliases()]),
  ]
}

/** Each setting of a help text with its default, which closes its description in parentheses. */
function defaultsOf(help: string): Record<string, string | undefined> {
  const entries = help.matchAll(/^ {2}(MIDONET_\w+)\n.*\((.*)\)$/gm)
  return Object.fromEntries([...entries].map(([, name, value]) => [name, value]))
}

const before = readFileSync(fixtureOf(release, 'help.txt'), 'utf8')

test(`the commands and options of ${release} still exist`, async (t) => {
  const program = await loadProgram()
  const released: string[] = []
  const now: string[] = []
  for (const [command, page] of pagesOf(before)) {
    const qualify = (word: string) => `${command} ${word}`.trim()
    released.push(...wordsOf(page).map(qualify))
    now.push(...acceptedBy(program, command).map(qualify))
  }
  for (const word of ['status', '-V', 'agent --clean']) t.true(released.includes(word), word)
  t.deepEqual(
    released.filter((word) => !now.includes(word)),
    [],
  )
})

test(`the settings of ${release} still exist and have the same defaults`, (t) => {
  t.is(Object.keys(defaultsOf(before)).length, before.match(/^ {2}MIDONET_/gm)?.length ?? -1)
  const now = describeSettings().map(([name, , value]) => [name, value])
  // The agent ignores a removed setting, which had no effect in that release either.
  const effective = Object.entries(defaultsOf(before)).filter(([name]) => !isRemovedSetting(name))
  t.like(Object.fromEntries(now), Object.fromEntries(effective))
})

test(`each page of the help of ${release} is compared`, (t) => {
  const asked = Array.from(before.matchAll(/^\$ midonet (.*) --help$/gm), ([, command]) => command)
  const pages = new Map(pagesOf(before))
  t.deepEqual([...pages.keys()], asked)
  const samples = [
    ['', 'dpctl'],
    ['cli', '--dry-run'],
    ['cli', 'tunnel-zone'],
    ['network create', '--ipv6'],
    ['cluster token', 'rm'],
  ] as const
  for (const [command, word] of samples)
    t.true(wordsOf(pages.get(command) ?? '').includes(word), word)
})
