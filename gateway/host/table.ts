/**
 * The kernel's copy of the table `inet midonet`. A change rewrites only the chains that differ, in one transaction,
 * so the rules are never absent. The table is listed only at startup and after other software has changed it.
 */
import { GatewayError } from '../error.ts'
import type { CommandResult, Run } from './exec.ts'

/** The text of each chain by name (chain-tree.ts). An empty ruleset means that the table does not exist. */
export type Ruleset = ReadonlyMap<string, string>

/** The family and name of the table. */
export const tableName = 'inet midonet'
/** The key of the listed lines that belong to no chain, such as the table's flags. */
const otherLines = ''

/** Applies rulesets to the kernel's table, and restores it when other software modifies it. */
export class Nftables {
  readonly #run: Run
  readonly #countCommits: () => number
  /** Undefined until the first ruleset is applied. */
  #applied: Ruleset | undefined
  /** The number of commits at which the table is known to equal `#applied`. */
  #verifiedAt: number | undefined

  /** `countCommits` returns the number of transactions of any process that have changed the table so far. */
  constructor(run: Run, countCommits: () => number) {
    this.#run = run
    this.#countCommits = countCommits
  }

  /** Whether the table may differ from the applied ruleset. */
  get isDoubtful(): boolean {
    return this.#verifiedAt !== this.#countCommits()
  }

  /** Makes the table equal to a ruleset. Returns whether that undid a change by other software. @throws GatewayError */
  async apply(ruleset: Ruleset): Promise<boolean> {
    const applied = this.#applied
    if (applied !== undefined && !this.isDoubtful) {
      if (ruleset === applied) return false
      const script = changeScript(applied, ruleset, differences(applied, ruleset))
      // The script fails if other software has just removed a chain. The comparison below repairs that.
      if (script === '' || (await this.#commit(script)).code === 0) {
        this.#applied = ruleset
        return false
      }
    }
    return await this.#restore(ruleset)
  }

  /** Compares the table with a ruleset and rewrites what differs. */
  async #restore(ruleset: Ruleset): Promise<boolean> {
    const applied = this.#applied ?? new Map<string, string>()
    const commits = this.#countCommits()
    this.#verifiedAt = undefined
    const found = await this.#list()
    const suspects = differences(found, applied)
    const differing = differences(found, ruleset)
    if (differing.length === 0) this.#verifiedAt = commits
    else await this.#rewrite(changeScript(found, ruleset, differing), ruleset, commits)
    this.#applied = ruleset
    if (applied.size === 0 || suspects.length === 0) return false
    // nft may list a rule in another form than it was written in, so a second listing shows what was damaged.
    const after = await this.#list()
    return suspects.some((name) =>
      applied.get(name) === ruleset.get(name)
        ? found.get(name) !== after.get(name)
        : countLines(found.get(name)) !== countLines(applied.get(name)),
    )
  }

  async #rewrite(script: string, ruleset: Ruleset, commits: number): Promise<void> {
    if ((await this.#commit(script)).code !== 0)
      outputOf(await this.#commit(replaceScript(ruleset)), 'write')
    this.#verifiedAt = commits + 1
  }

  async #commit(script: string): Promise<CommandResult> {
    const result = await this.#run('nft', ['-f', '-'], script)
    if (result.code === 0 && this.#verifiedAt !== undefined) this.#verifiedAt++
    return result
  }

  async #list(): Promise<Ruleset> {
    const result = await this.#run('nft', ['-s', 'list', 'table', ...tableName.split(' ')])
    // Without nft, no table exists. The error is reported when a table has to be written.
    if (result.code === undefined || /No such file or directory/.test(result.stderr))
      return new Map()
    return parseListing(outputOf(result, 'list'))
  }
}

/** Removes the table. Succeeds if the table does not exist or nft is not installed. @throws GatewayError */
export async function removeTable(run: Run): Promise<void> {
  await new Nftables(run, () => 0).apply(new Map())
}

/** Returns a ruleset as input for `nft -f -`, in the layout of nft's listings. */
export function formatRuleset(ruleset: Ruleset): string {
  if (ruleset.size === 0) return ''
  const chains = [...ruleset].map(
    ([name, text]) => `\tchain ${name} {\n${text.replace(/^(?=.)/gm, '\t\t')}\t}\n`,
  )
  return `table ${tableName} {\n${chains.join('')}}\n`
}

/** Parses the output of `nft -s list table`. */
export function parseListing(listing: string): Ruleset {
  const chains = new Map<string, string>()
  const rest = listing.replace(/^\tchain (\S+) \{\n((?:\t\t.*\n)*)\t\}\n/gm, (_, name, text) => {
    // From version 1.0.9, nft knows this priority by name on the output hook too.
    const portable = text.replace('output priority dstnat - 10', 'output priority -110')
    chains.set(name, portable.replace(/^\t+/gm, ''))
    return ''
  })
  if (chains.size === 0 || rest.replace(/\s/g, '') !== 'tableinetmidonet{}')
    chains.set(otherLines, rest)
  return chains
}

/** Returns the names of the chains that are in only one ruleset, or differ. */
function differences(before: Ruleset, after: Ruleset): readonly string[] {
  const names: string[] = []
  for (const [name, text] of after) if (before.get(name) !== text) names.push(name)
  for (const name of before.keys()) if (!after.has(name)) names.push(name)
  return names
}

/** Returns the script that turns one ruleset into another, in which the chains `names` differ. */
function changeScript(before: Ruleset, after: Ruleset, names: readonly string[]): string {
  if (names.length === 0) return ''
  const changesHook = (name: string) =>
    before.has(name) && after.has(name) && hookOf(before.get(name)) !== hookOf(after.get(name))
  if (before.size === 0 || after.size === 0 || before.has(otherLines) || names.some(changesHook))
    return replaceScript(after)
  const prepare = (name: string) => {
    if (before.has(name)) return `flush chain ${tableName} ${name}\n`
    const hook = hookOf(after.get(name))
    return `add chain ${tableName} ${name}${hook === '' ? '' : ` { ${hook.trim()} }`}\n`
  }
  const fill = (name: string) => {
    const text = after.get(name)
    if (text === undefined) return `delete chain ${tableName} ${name}\n`
    return text.slice(hookOf(text).length).replace(/^(?=.)/gm, `add rule ${tableName} ${name} `)
  }
  // A chain must exist before a rule refers to it, and can be deleted only when no rule refers to it.
  return [...names.map(prepare), ...names.map(fill)].join('')
}

function replaceScript(ruleset: Ruleset): string {
  return `add table ${tableName}\ndelete table ${tableName}\n${formatRuleset(ruleset)}`
}

function hookOf(text = ''): string {
  return /^type .*\n/.exec(text)?.[0] ?? ''
}

function countLines(text: string | undefined): number {
  return text === undefined ? 0 : text.split('\n').length
}

/** Returns the output of nft. @throws GatewayError if it has failed */
function outputOf({ code, signal, stdout, stderr }: CommandResult, verb: string): string {
  if (code === 0) return stdout
  if (code === undefined)
    throw new GatewayError(
      'COMMAND_MISSING',
      'the command nft was not found; install nftables (on Debian: apt-get install nftables)',
    )
  const reason = stderr.trim().split('\n').slice(0, 3).join(' ')
  const remedy =
    signal === undefined
      ? 'the kernel needs nf_tables with NAT for inet'
      : signal === 'SIGSEGV'
        ? 'an nft before 1.1.2 crashes on the sets that a later nft has written, so upgrade nftables'
        : 'check the load and the free memory of this host'
  throw new GatewayError(
    'COMMAND_FAILED',
    `nft cannot ${verb} the table ${tableName}: ${reason}; ${remedy}`,
  )
}
