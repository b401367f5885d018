/** The user's own Compose. It is never asked to remove a container or a volume, to pull, or to build. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { text as readAll } from 'node:stream/consumers'
import { join as shellLine } from 'shlex'
import { parse } from 'yaml'
import { knowsOverride } from '../../../names/compose.ts'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { CommandError } from '../error.ts'
import type { Config } from './config.ts'
import type { FileList } from './file-list.ts'
import { draftOf, shown, type Texts } from './user-file.ts'
import { yamlOptions } from './yaml-text.ts'

/** A state of a project's files. `texts` has those that differ from the disk. */
export interface Files {
  readonly list: FileList
  readonly texts?: Texts
}

/** The hashes of services by their names. */
export type Hashes = ReadonlyMap<string, string>

/** A project, once its name is known, and the profiles that are read. By default, those are all. */
interface Selection {
  readonly project?: string | undefined
  readonly profiles?: readonly string[]
}

interface RunOptions {
  readonly cwd?: string
  readonly input?: string
  readonly signal?: AbortSignal | undefined
}

const names = [['docker', 'compose'], ['docker-compose']] as const
/** The number of lines that are quoted from a failure. */
const quotedLines = 6

/** Compose, for one project. All methods throw a CommandError. */
export class Compose {
  readonly #words: readonly string[]
  readonly #version: string
  readonly #selection: Selection

  private constructor(words: readonly string[], version: string, selection: Selection = {}) {
    this.#words = words
    this.#version = version
    this.#selection = selection
  }

  /** Finds Compose. A host may have both generations, which name containers differently. */
  static async find(createdBy = ''): Promise<Compose> {
    const wantsFirst = createdBy.startsWith('1.')
    let other: Compose | undefined
    for (const words of wantsFirst ? names.toReversed() : names) {
      const { code, stdout } = await run([...words, 'version', '--short'])
      const found = code === 0 ? new Compose(words, stdout.trim().replace(/^v/, '')) : undefined
      if (found?.isFirstGeneration === wantsFirst) return found
      other ??= found
    }
    if (other !== undefined) return other
    throw new CommandError(
      'neither "docker compose" nor "docker-compose" runs; install Docker Compose',
    )
  }

  get isFirstGeneration(): boolean {
    return this.#version.startsWith('1.')
  }

  get canOverride(): boolean {
    return knowsOverride(this.#version)
  }

  /** Whether it is known to give a hook the `dns` line of its service. */
  get passesDnsToHooks(): boolean {
    return (
      /^\d/.test(this.#version) && this.#version.localeCompare('5.6', 'en', { numeric: true }) >= 0
    )
  }

  with(selection: Selection): Compose {
    return new Compose(this.#words, this.#version, { ...this.#selection, ...selection })
  }

  /** Lists the services or the profiles of some files. That needs none of their environment files. */
  async namesOf(files: Files, kind: 'services' | 'profiles'): Promise<readonly string[]> {
    const profiles = kind === 'services' ? this.#profiles : []
    return (await this.run(files, [...profiles, 'config', `--${kind}`])).match(/\S+/g) ?? []
  }

  /** Returns the command that the user must type for some files, without the subcommand. */
  commandFor(list: FileList, options: readonly string[]): string {
    const isHere = list.directory === process.cwd()
    const words = [...this.#words, ...options, ...optionsOf(list, !isHere, shown)]
    return shellLine(words)
  }

  /** Returns the merged configuration, with the services of the selected profiles. */
  async config(files: Files): Promise<Config> {
    if (this.isFirstGeneration)
      return {
        services: {},
        ...parse(await this.run(files, ['config']), {
          ...yamlOptions,
          stringKeys: true,
          maxAliasCount: -1,
        }),
      }
    const words = [...this.#profiles, 'config', '--format', 'json']
    return { services: {}, ...JSON.parse(await this.run(files, words)) }
  }

  /** Returns the hashes of some services. */
  async hashes(files: Files, services: readonly string[]): Promise<Hashes> {
    return hashesIn(
      await this.run(files, [...this.#profiles, 'config', '--hash', services.join(',')]),
    )
  }

  /** Returns the hashes of some services in a result of `config`. Compose 1 would not read that as its files. */
  async hashesOfResolved(
    list: FileList,
    config: Config,
    services: readonly string[],
  ): Promise<Hashes> {
    const words = ['config', '--no-normalize', '--no-consistency', '--hash', services.join(',')]
    const files = { list: { ...list, source: 'typed', paths: ['-'] } } as const
    return hashesIn(
      await this.run(files, [...this.#profiles, ...words], { input: JSON.stringify(config) }),
    )
  }

  /** Runs a subcommand, and returns its output. */
  async run(
    { list, texts = new Map() }: Files,
    words: readonly string[],
    options: RunOptions = {},
  ): Promise<string> {
    const drafts = new Map(
      list.paths.filter((path) => texts.has(path)).map((path) => [path, draftOf(path)]),
    )
    const paths = list.paths.map((path) => drafts.get(path) ?? path)
    try {
      for (const [path, draft] of drafts) writeDraft(draft, texts.get(path) ?? '')
      // Without options, Compose also shows that it finds the files by itself.
      const chosen = optionsOf({ ...list, paths }, texts.size > 0, String)
      const { project } = this.#selection
      const all = [...this.#words, ...(project ? ['-p', project] : []), ...chosen, ...words]
      const { code, stdout, stderr } = await run(all, { ...options, cwd: list.directory })
      if (code === 0) return stdout
      const reason = [...drafts].reduce(
        (text, [path, draft]) => text.replaceAll(draft, path),
        causeIn(stderr),
      )
      throw new CommandError(`Compose has failed: ${reason || 'it was interrupted'}`)
    } finally {
      for (const draft of drafts.values()) rmSync(draft, { force: true })
    }
  }

  /** Compose 1 shows the services of all profiles anyway. */
  get #profiles(): readonly string[] {
    const { profiles = ['*'] } = this.#selection
    return this.isFirstGeneration ? [] : profiles.flatMap((profile) => ['--profile', profile])
  }
}

function hashesIn(output: string): Hashes {
  return new Map(
    Array.from(output.matchAll(/^(\S+) (\S+)$/gm), ([, service = '', hash = '']) => [
      service,
      hash,
    ]),
  )
}

function writeDraft(draft: string, text: string): void {
  try {
    writeFileSync(draft, text, { mode: 0o600, flag: 'wx' })
  } catch (error) {
    throw new CommandError(
      `cannot write in ${dirname(draft)}: ${errorMessage(error)}; run the command as its owner`,
    )
  }
}

function optionsOf(
  list: FileList,
  isExplicit: boolean,
  spell: (path: string) => string,
): readonly string[] {
  const { directory, paths, source, envFiles } = list
  return [
    ...(dirname(paths[0] ?? '') === directory ? [] : ['--project-directory', spell(directory)]),
    ...envFiles.flatMap((path) => ['--env-file', spell(path)]),
    ...(isExplicit || source === 'typed'
      ? paths.flatMap((path) => ['-f', path === '-' ? path : spell(path)])
      : []),
  ]
}

/** Compose writes its progress and its warnings before the cause. */
function causeIn(stderr: string): string {
  const isNoise =
    /^(time=".*level=warning|WARN| *(Container|Network|Volume) \S+ +[A-Z]\w+ *$)|\.\.\. *(done|error)? *$/
  const lines = stderr.split(/[\r\n]+/).filter((line) => line.trim() !== '' && !isNoise.test(line))
  return [...new Set(lines.map((line) => line.trim()))].slice(-quotedLines).join('\n')
}

async function run(
  [command = '', ...words]: readonly string[],
  { cwd, input, signal }: RunOptions = {},
) {
  // The containers of services that the files no longer have may hold data.
  const env = {
    ...process.env,
    COMPOSE_REMOVE_ORPHANS: 'false',
    COMPOSE_ANSI: 'never',
    ...(cwd && { PWD: cwd }),
  }
  // A signal of the terminal must not end Compose between the steps of a recreation.
  const child = spawn(command, words, { cwd, env, detached: true })
  const interrupt = () => child.kill('SIGINT')
  signal?.addEventListener('abort', interrupt)
  // Compose need not read its input.
  child.stdin.on('error', () => {}).end(input)
  try {
    const [[code], stdout, stderr] = await Promise.all([
      once(child, 'close'),
      readAll(child.stdout),
      readAll(child.stderr),
    ])
    return { code: code as number | null, stdout, stderr }
  } catch (error) {
    if (!hasCode(error, 'ENOENT', 'EACCES')) throw error
    return { code: null, stdout: '', stderr: errorMessage(error) }
  } finally {
    signal?.removeEventListener('abort', interrupt)
  }
}
