/** The commands for stored lists: `midonet policy set`, `add`, `remove`, `ls` and `rm`. */
import type { Command } from 'commander'
import type { RunningJob } from '../../api/job.ts'
import type { ChangedList, ListOperation, ListUser, StoredList } from '../../api/stored-lists.ts'
import { joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'
import { formatList, parseListName } from '../../topology/policy/list.ts'
import { parseStoredEntries, wordsOfFile, wordsOfLine } from '../../topology/policy/list-file.ts'
import { errorMessage } from '../../values/error.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { asCommand, readListFile } from './list-file.ts'

const limits = {
  /** The number of entries that are printed of a new list. */
  printed: 50,
  /** The number of entries and of users in a row of the table. */
  shown: 3,
} as const

interface ListOptions extends AgentOptions {
  readonly json?: boolean
  readonly job?: boolean
  readonly file?: readonly string[]
}

const descriptions: Readonly<Record<ListOperation, string>> = {
  set: 'Create a stored list, or replace its entries; lists refer to it as @NAME',
  add: 'Add entries to a stored list, also for the running containers',
  remove: 'Remove entries from a stored list, and end the connections that they allowed',
}

/** Adds the commands to `midonet policy`. */
export function addStoredListCommands(policy: Command): void {
  for (const operation of ['set', 'add', 'remove'] as const)
    agentCommand(operation, policy)
      .description(descriptions[operation])
      .argument('<name>', 'The name of the list')
      .argument('[entries...]', 'The entries, as in org.midonet.egress')
      .option('--job', 'The name is that of a running job, and only that job changes')
      .option(
        '--file <file>',
        'Read entries from this file, one on each line; - is standard input',
        (file: string, earlier: readonly string[] = []) => [...earlier, file],
      )
      .addHelpText(
        'after',
        `\nExample:\n  midonet policy ${operation} npm packages.example.com:443`,
      )
      .action((name: string, typed: readonly string[], options: ListOptions) =>
        changeList(operation, name, typed, options),
      )

  agentCommand('ls', policy)
    .description('List the stored lists and their users, or print one list in the form of --file')
    .argument('[name]', 'Print the entries of this list')
    .option('--job', "Print a running job's own entries, or list the running jobs")
    .action(async (name: string | undefined, options: ListOptions) => {
      if (name === undefined && options.job === true) {
        const jobs = await runningJobs(options)
        if (options.json === true) return printJson(jobs)
        return console.log(joinLines(jobs.map((job) => job.name)) || 'no job is running')
      }
      const path = name === undefined ? '/policy/lists' : await findPath(name, options)
      const found = (await call(options, 'GET', path)) as StoredList | StoredList[]
      if (options.json === true) printJson(found)
      else console.log(Array.isArray(found) ? formatLists(found) : formatFile(found))
    })

  agentCommand('rm', policy)
    .description('Delete a stored list that nothing refers to')
    .argument('<name>', 'The name of the list')
    .allowExcessArguments()
    .action(async (name: string, options: ListOptions, { args }: Command) => {
      if (args.length > 1)
        throw new CommandError(
          'rm deletes one whole list; to remove entries, run: midonet policy remove NAME ENTRY...',
        )
      const list = (await call(options, 'DELETE', pathOf(name))) as StoredList
      if (options.json === true) printJson(list)
      else console.log(`deleted the list ${list.name}`)
    })
}

async function changeList(
  operation: ListOperation,
  name: string,
  typed: readonly string[],
  options: ListOptions,
): Promise<void> {
  const { file: files = [] } = options
  const path = await findPath(name, options)
  const words = [...typed.flatMap(wordsOfLine)]
  const empty = operation === 'set' ? '. For an empty list, write none' : ''
  if (words.length + files.length === 0)
    throw new CommandError(`no entries are given; name them after the list, or use --file${empty}`)
  for (const file of files) words.push(...(await readListFile(file, wordsOfFile)))
  const entries = [...new Set(words)]
  asCommand('', () => parseStoredEntries(words))
  const list = (await (operation === 'set'
    ? call(options, 'PUT', path, { entries })
    : call(options, 'POST', `${path}/${operation}`, { entries }).catch(async (error) => {
        if (!errorMessage(error).includes('no stored list is named')) throw error
        // The jobs only improve the message.
        const jobs = await runningJobs(options).catch(() => Promise.reject(error))
        if (!jobs.some((job) => job.name === name)) throw error
        throw new CommandError(
          `${name} is a job, and no stored list; run: midonet policy ${operation} --job ${name} ENTRY...`,
        )
      }))) as ChangedList
  if (options.json === true) printJson(list)
  else console.log(formatChange(list, options.job === true ? name : undefined))
  for (const host of list.pendingHosts)
    console.error(
      joinLines([
        `midonet: warning: the agent of host ${host} is down, so its containers get the change when it starts`,
      ]),
    )
}

function call(
  options: AgentOptions,
  method: 'GET' | 'POST' | 'PUT' | 'DELETE',
  path: string,
  body?: object,
): Promise<unknown> {
  return withAgent(options, (client) => client.call(method, path, body))
}

function pathOf(name: string): string {
  const subject = `invalid name ${JSON.stringify(name.slice(0, 80))}: `
  return `/policy/lists/${asCommand(subject, () => parseListName(name))}`
}

async function runningJobs(options: AgentOptions): Promise<readonly RunningJob[]> {
  return (await call(options, 'GET', '/jobs')) as RunningJob[]
}

async function findPath(name: string, options: ListOptions): Promise<string> {
  if (options.job !== true) return pathOf(name)
  const jobs = await runningJobs(options)
  const [job, ...others] = jobs.filter((running) => running.name === name || running.list === name)
  if (job !== undefined && others.length === 0) return pathOf(job.list)
  const names = abbreviate(
    jobs.map((running) => running.name),
    ', ',
  )
  throw new CommandError(
    job === undefined
      ? `no job of this host is named ${name}; ${names ? `choose one of ${names}` : 'none is running'}`
      : `several jobs are named ${name}; choose one of ${[job, ...others].map(({ list }) => list).join(', ')}`,
  )
}

function count(number: number, singular: string, many = `${singular}s`): string {
  return `${number} ${number === 1 ? singular : many}`
}

function formatChange(
  { name, entries, users, created, added, removed }: ChangedList,
  job: string | undefined,
): string {
  const size = count(entries.length, 'entry', 'entries')
  const more = entries.length - limits.printed
  if (created)
    return [
      `created the list ${name} with ${size}; refer to it as @${name}`,
      ...entries.slice(0, limits.printed),
      ...(more > 0 ? [`and ${more} more; see: midonet policy ls ${name}`] : []),
    ].join('\n  ')
  const changes = [
    ...(added.length > 0 ? [`added ${abbreviate(added, ' ')}`] : []),
    ...(removed.length > 0 ? [`removed ${abbreviate(removed, ' ')}`] : []),
  ]
  const containers = new Set(
    users.flatMap((user) => (user.kind === 'container' ? `${user.host} ${user.name}` : [])),
  )
  const state =
    job !== undefined
      ? `the job ${job} has ${size} of its own`
      : `the list ${name} has ${size} and is used by ${count(containers.size, 'container')}`
  return `${changes.join(', ') || 'no change'}; ${state}`
}

function abbreviate(all: readonly string[], separator: string): string {
  const more = all.length - limits.shown
  return `${all.slice(0, limits.shown).join(separator)}${more > 0 ? ` and ${more} more` : ''}`
}

function userText({ kind, name }: ListUser): string {
  return kind === 'container' ? name : `${kind} ${name}`
}

function formatLists(lists: readonly StoredList[]): string {
  if (lists.length === 0)
    return 'no stored list exists; create one with: midonet policy set NAME ENTRY...'
  const rows = lists.map(({ name, entries, users }) => [
    name,
    abbreviate(entries, ' ') || formatList(entries),
    abbreviate([...new Set(users.map(userText))], ', ') || '-',
  ])
  return table(['NAME', 'ENTRIES', 'USED BY'], rows).join('\n')
}

function formatFile({ entries, users }: StoredList): string {
  const comments = users.map(({ kind, name, direction, host }) => {
    const list = `${kind === 'container' ? '' : 'default '}${direction} list`
    return `# Used by the ${list} of ${kind} ${name}${host === undefined ? '' : ` on ${host}`}`
  })
  return joinLines([...comments, ...(entries.length === 0 ? ['none'] : entries)])
}
