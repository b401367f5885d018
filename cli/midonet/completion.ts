/** Shell completion for `midonet`. Each shell's script calls `midonet completion words` for the candidates. */
import type { InspectedObjects } from '../../api/inspect.ts'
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
  aliases?(): readonly string[]
  readonly commands: readonly CommandTree[]
  readonly options: readonly {
    readonly long?: string | null | undefined
    readonly hidden?: boolean
    /** Whether it takes a value. */
    readonly required?: boolean
    readonly argChoices?: readonly string[] | undefined
  }[]
  readonly registeredArguments: readonly { readonly description: string }[]
}

/** The options and commands whose values are containers, services, projects or networks. */
const namedOptions: ReadonlySet<string> = new Set(['--from', '--to', '--in'])
const namedArguments: ReadonlySet<string> = new Set([
  'ps',
  'flows',
  'events',
  'capture',
  'trace',
  'show',
  'inspect',
])
/** The commands whose argument is a network with an observation. */
const observedArguments: ReadonlySet<string> = new Set(['suggest', 'reset'])

type Source = Pick<Client, 'call' | 'list'>

/** Returns the completions of the last word. */
export async function complete(
  program: CommandTree,
  words: readonly string[],
  client: Source,
): Promise<readonly string[]> {
  const last = words.at(-1) ?? ''
  let command = program
  let parent = ''
  for (const word of words.slice(0, -1)) {
    const next = command.commands.find(
      (command) => command.name() === word || command.aliases?.().includes(word),
    )
    if (next !== undefined) [parent, command] = [command.name(), next]
  }
  const before = words.at(-2) ?? ''
  const isOption = last.startsWith('-')
  const option = command.options.find(({ long }) => long === before)
  const values = isOption
    ? undefined
    : (option?.argChoices ??
      (await valuesOfOption(client, before)) ??
      (option?.required === true ? [] : await valuesOfArgument(client, parent, command.name())))
  const candidates = values ?? [
    ...command.commands.map((command) => command.name()),
    // `dpctl` and `completion` list the values of their first argument in its description.
    ...(before === command.name() ? choicesOf(command) : []),
    ...command.options.flatMap(({ long, hidden }) => (hidden ? [] : (long ?? []))),
  ]
  return candidates
    .filter((candidate) => escapeControls(candidate) === candidate)
    .filter((candidate) => candidate.startsWith(last) && (isOption || !candidate.startsWith('-')))
    .sort()
}

function choicesOf({ registeredArguments }: CommandTree): readonly string[] {
  const words = registeredArguments[0]?.description.split(', ') ?? []
  return words.every((word) => /^[a-z-]+$/.test(word)) ? words : []
}

type Values = Promise<readonly string[]> | undefined

function valuesOfOption(client: Source, option: string): Values {
  if (option === '--host') return hostsOf(client)
  if (option === '--network') return objectsOf(client, 'networks')
  return namedOptions.has(option) ? listed(client, '/inspect/names') : undefined
}

function valuesOfArgument(client: Source, parent: string, command: string): Values {
  if (['inspect', 'rm'].includes(command) && (parent === 'network' || parent === 'group'))
    return objectsOf(client, `${parent}s`)
  if ((parent === 'host' && command === 'rm') || command === 'replace-voter') return hostsOf(client)
  // Observations and reports outlive their networks and containers.
  if (observedArguments.has(command)) return listed(client, '/policy/observed')
  if (command === 'report') return listed(client, '/policy/reported')
  return namedArguments.has(command) ? listed(client, '/inspect/names') : undefined
}

/** The result is empty if the agent is not running, because a shell has no place for the error. */
function listed(client: Source, path: string): Promise<readonly string[]> {
  return (client.call('GET', path) as Promise<readonly string[]>).catch(() => [])
}

async function hostsOf(client: Source): Promise<readonly string[]> {
  return (await client.list('host').catch(() => [])).map(({ name }) => String(name))
}

async function objectsOf(client: Source, kind: keyof InspectedObjects): Promise<readonly string[]> {
  const objects = client.call('GET', '/inspect/objects') as Promise<InspectedObjects>
  return objects.then(
    (all) => all[kind].map(({ name }) => name),
    () => [],
  )
}
