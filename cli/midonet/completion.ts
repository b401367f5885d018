/** Shell completion for `midonet`. Each shell's script calls `midonet completion words` for the candidates. */
import { escapeControls } from '../../text/escape.ts'
import type { Client } from '../client.ts'
import { CommandError } from './error.ts'

/** The shells that have a completion script. */
export const shells = ['bash', 'zsh', 'fish'] as const

const scripts: Readonly<Record<string, string>> = {
  bash: `_midonet() {
  local IFS=$'\\n'
  COMPREPLY=($(midonet completion words -- "\${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
}
complete -o default -F _midonet midonet`,
  zsh: `#compdef midonet
_midonet() {
  local -a found
  found=("\${(@f)$(midonet completion words -- "\${(@)words[2,CURRENT]}" 2>/dev/null)}")
  (( \${#found} )) && compadd -- "\${found[@]}" || _files
}
compdef _midonet midonet`,
  fish: `complete -c midonet -a '(midonet completion words -- (commandline -opc)[2..] (commandline -ct) 2>/dev/null)'`,
}

/** Returns the completion script for a shell. @throws CommandError if the shell is not supported */
export function completionScript(shell: string): string {
  const script = scripts[shell]
  if (script !== undefined) return script
  throw new CommandError(`unsupported shell ${shell}; use one of ${shells.join(', ')}`)
}

/** The parts of a commander `Command` that completion reads. */
export interface CommandTree {
  name(): string
  readonly commands: readonly CommandTree[]
  readonly options: readonly {
    readonly long?: string | null | undefined
    readonly argChoices?: readonly string[] | undefined
  }[]
  readonly registeredArguments: readonly { readonly description: string }[]
}

/** The options and commands whose values are container names. */
const namedOptions: ReadonlySet<string> = new Set(['--from', '--to', '--in', '--network'])
const namedArguments: ReadonlySet<string> = new Set(['events', 'capture', 'trace', 'show'])
/** The commands whose argument is a network with an observation. */
const observedArguments: ReadonlySet<string> = new Set(['suggest', 'reset'])

type Source = Pick<Client, 'names' | 'call' | 'list'>

/** Returns the completions of the last word. */
export async function complete(
  program: CommandTree,
  words: readonly string[],
  client: Source,
): Promise<readonly string[]> {
  const last = words.at(-1) ?? ''
  let command = program
  for (const word of words.slice(0, -1))
    command = command.commands.find((one) => one.name() === word) ?? command
  const before = words.at(-2) ?? ''
  const isOption = last.startsWith('-')
  const isNamed = namedOptions.has(before) || (namedArguments.has(command.name()) && !isOption)
  const values =
    command.options.find(({ long }) => long === before)?.argChoices ??
    (command.name() === 'inspect' && !isOption ? await inspectable(client, before) : undefined) ??
    (observedArguments.has(command.name()) && !isOption ? await observed(client) : undefined) ??
    (command.name() === 'report' && !isOption ? await reported(client) : undefined) ??
    (isNamed ? await namesOf(client) : undefined)
  const candidates = values ?? [
    ...command.commands.map((one) => one.name()),
    // `dpctl` and `completion` list the values of their first argument in its description.
    ...(before === command.name() ? choicesOf(command) : []),
    ...command.options.flatMap(({ long }) => long ?? []),
  ]
  return candidates
    .filter((one) => one.startsWith(last) && (isOption || !one.startsWith('-')))
    .sort()
}

function choicesOf({ registeredArguments }: CommandTree): readonly string[] {
  const words = registeredArguments[0]?.description.split(', ') ?? []
  return words.every((word) => /^[a-z-]+$/.test(word)) ? words : []
}

/** Returns the hosts after `--host`, and else the names that `midonet inspect` accepts. */
async function inspectable(client: Source, before: string): Promise<readonly string[]> {
  const names =
    before === '--host'
      ? client.list('host').then((hosts) => hosts.map(({ name }) => String(name)))
      : (client.call('GET', '/inspect/names') as Promise<readonly string[]>)
  return (await names.catch(() => [])).filter((name) => escapeControls(name) === name)
}

/** Returns the networks that have an observation, including those that have been removed. */
function observed(client: Source): Promise<readonly string[]> {
  return (client.call('GET', '/policy/observed') as Promise<readonly string[]>).catch(() => [])
}

/** Returns the containers that have a report, including those that have been removed. */
async function reported(client: Source): Promise<readonly string[]> {
  const names = client.call('GET', '/policy/reported') as Promise<readonly string[]>
  return (await names.catch(() => [])).filter((name) => escapeControls(name) === name)
}

/** Returns the container and network names, or nothing if the agent is not running. */
async function namesOf(client: Pick<Client, 'names'>): Promise<readonly string[]> {
  return [...new Set(Object.values(await client.names().catch(() => ({}))))]
}
