/**
 * `midonet cli apply FILE`: declarative, idempotent configuration in the syntax of the CLI. The file is planned
 * in memory and sent as one transaction. A dry run sends the same transaction for validation only.
 */
import { createReadStream } from 'node:fs'
import { readFailure } from '../../values/error.ts'
import type { Change, ClientSettings } from '../client.ts'
import { CliError } from '../error.ts'
import { catalog } from '../resource/catalog.ts'
import { quoteWord } from '../words.ts'
import { Aliases } from './alias.ts'
import { DesiredState } from './desired-state.ts'
import { parseCommand } from './parse.ts'
import { commandsOf, readScript, type ScriptLine } from './paste.ts'
import { type PlannedChange, PlannedClient } from './planned-client.ts'
import { Printer } from './printer.ts'
import { RuleOrder } from './rule-order.ts'
import { ShellSession } from './session.ts'
import { uselessRuleWarning } from './warning.ts'

const limits = {
  lines: 100_000,
  /** The number of neighbors that each rule is compared with, which keeps the work linear. */
  comparedRules: 100,
  warnings: 20,
} as const

/** The options of the command. */
export interface ApplyOptions {
  /** The path of the file, or `-` for standard input. */
  readonly file: string
  /** True to validate and report the changes without applying them. */
  readonly dryRun: boolean
  /** Receives the warnings. */
  readonly report?: (message: string) => void
}

/** Applies the file and returns one line per change. @throws CliError with the line number */
export async function applyFile(
  settings: ClientSettings,
  options: ApplyOptions,
): Promise<readonly string[]> {
  const client = new PlannedClient(settings)
  try {
    const { file, report } = options
    const lines = await readLines(file)
    const { operationsMax: limit } = (await client.call('GET', '/v1')) as { operationsMax: number }
    const newRules = await newRulesIn(client, lines)
    if (newRules > limit) throw tooManyChanges(file, `at least ${newRules}`, limit)
    const wanted = new DesiredState(client)
    const warnings = await plan(client, wanted, file, lines)
    const changes = await client.changes()
    if (changes.length > limit) throw tooManyChanges(file, `${changes.length}`, limit)
    if (changes.length > 0) await submit(client, changes.map(operationOf), options)
    warnings.push(...(await ruleWarnings(client, wanted.chains, file)))
    for (const warning of warnings.slice(0, limits.warnings)) report?.(warning)
    if (warnings.length > limits.warnings) report?.('further warnings are omitted')
    const names = await namesIn(client)
    return changes.map((change) => describe(change, names))
  } finally {
    client.close()
  }
}

/** A line of the file, and the words of its commands. */
interface Line extends ScriptLine {
  readonly commands: readonly (readonly string[])[]
}

/** Reads the lines that contain commands. */
async function readLines(file: string): Promise<readonly Line[]> {
  const lines: Line[] = []
  for await (const line of readScript(file === '-' ? process.stdin : readFile(file)))
    try {
      const commands = commandsOf(line.text)
      if (commands.length > 0 && lines.push({ ...line, commands }) > limits.lines)
        throw new CliError(
          'REFUSED',
          `a file can have at most ${limits.lines} lines with commands; split it`,
        )
    } catch (error) {
      throw located(error, locationOf(file, line.number))
    }
  return lines
}

/** Runs the commands of the file on the planned topology, and returns their warnings. */
async function plan(
  client: PlannedClient,
  wanted: DesiredState,
  file: string,
  lines: readonly Line[],
): Promise<string[]> {
  const warnings: string[] = []
  const report = (message: string) => {
    if (warnings.length <= limits.warnings)
      warnings.push(`${locationOf(file, client.line)}${message}`)
  }
  if (lines.length === 0) return [`${locationOf(file)}warning: the file has no commands`]
  const session = new ShellSession({
    client,
    aliases: false,
    json: false,
    make: wanted.make,
    report,
  })
  for (const { number, text, commands } of lines)
    try {
      client.line = number
      for (const words of commands) rejectNonIdempotent(words)
      await session.run(text)
    } catch (error) {
      throw located(error, locationOf(file, number))
    }
  client.line = 0
  await wanted.finish()
  return warnings
}

/** Returns a lower bound of the number of changes, which is known without planning the file. */
async function newRulesIn(client: PlannedClient, lines: readonly Line[]): Promise<number> {
  const added = lines.flatMap(({ commands }) =>
    commands.filter((words) => words[2] === 'add' && words[3] === 'rule'),
  )
  return added.length - (await client.list('rule')).length
}

function tooManyChanges(file: string, count: string, limit: number): CliError {
  return new CliError(
    'REFUSED',
    `${locationOf(file)}the file has ${count} changes, but the limit of one transaction is ${limit}; ` +
      'divide the rules among several chains and files',
  )
}

async function* readFile(file: string): AsyncGenerator<Buffer> {
  try {
    yield* createReadStream(file)
  } catch (cause) {
    throw new CliError('NOT_FOUND', `cannot read ${file}: ${readFailure(cause)}`, { cause })
  }
}

/** Has the agent commit or validate the transaction. */
async function submit(
  client: PlannedClient,
  operations: readonly Change[],
  { file, dryRun }: ApplyOptions,
): Promise<void> {
  try {
    await client.call('POST', dryRun ? '/v1/transaction/check' : '/v1/transaction', { operations })
  } catch (error) {
    if (!(error instanceof CliError) || error.code !== 'REFUSED') throw error
    // A violated constraint is reported as `KIND ID: problem`.
    const failed = operations[operations.length === 1 ? 0 : (error.operation ?? -1)]
    const id = failed?.id ?? /^\w+ (\S+): /.exec(error.message)?.[1] ?? ''
    const line = client.lineOf(id)
    // The id of a new object differs in each run and means nothing to the user.
    const isNew =
      line !== undefined &&
      operations.some((operation) => operation.id === id && operation.op === 'create')
    const message = isNew ? error.message.replace(` ${id}:`, ':') : error.message
    throw new CliError(error.code, `${locationOf(file, line)}${message}`, { cause: error })
  }
}

/** Returns the warnings for the rules of the file that never match or have no effect. */
async function ruleWarnings(
  client: PlannedClient,
  chains: Iterable<string>,
  file: string,
): Promise<readonly string[]> {
  const printer = new Printer(new Aliases(client), { aliases: false, names: true })
  const warnings: string[] = []
  for (const chain of chains) {
    const order = new RuleOrder(await client.list('rule', { chain }), limits.comparedRules)
    for (const [index, { id }] of order.rules.entries()) {
      if (warnings.length > limits.warnings) return warnings
      const warning = await uselessRuleWarning(printer, order, index)
      if (warning !== undefined)
        warnings.push(`${locationOf(file, client.lineOf(id))}warning: ${warning}`)
    }
  }
  return warnings
}

function locationOf(file: string, line?: number): string {
  return `${file === '-' ? '' : `${file}: `}${line === undefined ? '' : `line ${line}: `}`
}

function located(error: unknown, location: string): unknown {
  if (!(error instanceof CliError)) return error
  return new CliError(error.code, `${location}${error.message}`, { cause: error })
}

/** Rejects the commands that are not idempotent. */
function rejectNonIdempotent(words: readonly string[]): void {
  const { verb } = parseCommand(words)
  if (verb === 'create' || verb === 'set' || verb === 'clear') return
  const remedy = verb === 'delete' ? 'to delete a rule, remove its line; otherwise ' : ''
  throw new CliError(
    'SYNTAX',
    `apply supports create, add, set and clear, but not ${verb}; ${remedy}use midonet cli -e`,
  )
}

function operationOf({ kind, before, after }: PlannedChange): Change {
  if (after === undefined) return { op: 'delete', kind, id: before?.id ?? '' }
  return { op: before === undefined ? 'create' : 'put', kind, id: after.id, value: after }
}

/** Returns the names of chains, groups and devices by id. */
async function namesIn(client: PlannedClient): Promise<ReadonlyMap<string, string>> {
  const names = new Map<string, string>()
  for (const kind of ['chain', 'addressGroup', 'portGroup', 'router', 'bridge'])
    for (const { id, name } of await client.list(kind))
      if (typeof name === 'string') names.set(id, name)
  return names
}

/** Describes a change, as in `add rule proto 6 dst-port 443 type accept (chain web)`. */
function describe(
  { kind, before, after }: PlannedChange,
  names: ReadonlyMap<string, string>,
): string {
  const collection = catalog.find((resource) => resource.kind === kind)
  const item = after ?? before
  if (collection === undefined || item === undefined) return kind
  const verb = before === undefined ? 'add' : after === undefined ? 'remove' : 'change'
  const pairs = collection.attributes.flatMap(({ name, hidden, synonym }) => {
    const now = collection.read(item, name)
    const old = before && collection.read(before, name)
    const isShown = hidden !== true && synonym !== true && (verb !== 'change' || now !== old)
    return isShown && now !== undefined ? [`${name} ${quoteWord(names.get(now) ?? now)}`] : []
  })
  const above = collection.parentOf?.(item)
  const place = above === undefined ? '' : ` (${collection.parent} ${names.get(above) ?? above})`
  const own = verb === 'change' ? ` ${names.get(item.id) ?? item.id}:` : ''
  return `${verb} ${collection.name}${own} ${pairs.join(' ')}${place}`.trimEnd()
}
