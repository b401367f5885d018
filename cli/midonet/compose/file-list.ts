/** The files that Compose loads for a project, and the one of them that gets MidoNet's lines. */

import { existsSync } from 'node:fs'
import { basename, dirname, join, relative, resolve } from 'node:path'
import { parseEnv } from 'node:util'
import { composeLabels } from '../../../names/compose.ts'
import { CommandError } from '../error.ts'
import type { Listed } from './docker.ts'
import { hasMarks } from './marks.ts'
import { readText, shown, type Texts } from './user-file.ts'

/** The files of a project. All paths are absolute. */
export interface FileList {
  /** The project's directory. */
  readonly directory: string
  readonly paths: readonly string[]
  /** `names` are Compose's default names, `env-file` has `COMPOSE_FILE`, and `typed` files must be named each time. */
  readonly source: 'names' | 'env-file' | 'typed'
  /** The values of `--env-file`. */
  readonly envFiles: readonly string[]
}

/** A list after a change, with the new text of the file that holds it. */
export interface ChangedList {
  readonly list: FileList
  readonly texts: Texts
}

/** The options of Compose that the commands take. */
export interface FileOptions {
  readonly file?: readonly string[]
  readonly envFile?: readonly string[]
}

/** The file that is added if Compose loads no override, or if that cannot be edited. */
const ownName = 'compose.midonet.yaml'
const addedLine = '# midonet:added the next line.'
/** The names in the order in which Compose tries them. */
const baseNames = ['compose.yaml', 'compose.yml', 'docker-compose.yml', 'docker-compose.yaml']
const overrideNames = [
  'compose.override.yml',
  'compose.override.yaml',
  'docker-compose.override.yml',
  'docker-compose.override.yaml',
]

/** Returns the files that Compose would load in a directory. Its `paths` are empty if there are none. */
export function findFiles(start: string, options: FileOptions): FileList {
  const envFiles = (options.envFile ?? []).map((path) => resolve(path))
  const variables = variablesOf({ directory: start, envFiles })
  const listed = variables.COMPOSE_FILE?.split(separatorOf(variables)).filter(Boolean) ?? []
  const typed =
    options.file?.map((path) => resolve(path)) ?? listed.map((path) => resolve(start, path))
  const [first] = typed
  if (first !== undefined) {
    const isStored =
      options.file === undefined && !process.env.COMPOSE_FILE && dirname(first) === start
    const source = isStored ? 'env-file' : 'typed'
    // Without this file, the services would lose their lists.
    const own = join(dirname(first), ownName)
    const isLeftOut = source === 'typed' && existsSync(own) && !typed.includes(own)
    return {
      directory: dirname(first),
      paths: [...typed, ...(isLeftOut ? [own] : [])],
      source,
      envFiles,
    }
  }
  const firstOf = (names: readonly string[]) =>
    names
      .map((name) => join(start, name))
      .filter(existsSync)
      .slice(0, 1)
  const base = firstOf(baseNames)
  if (base.length === 0 && dirname(start) !== start) return findFiles(dirname(start), options)
  const paths = base.length === 0 ? [] : [...base, ...firstOf(overrideNames)]
  return { directory: start, paths, source: 'names', envFiles }
}

/** Returns the files from which a container was created, or those that have succeeded them. @throws CommandError */
export function filesOf({ Labels }: Listed, options: FileOptions): FileList {
  const directory = Labels[composeLabels.directory] ?? ''
  // Compose 1 stores the paths as they were typed.
  const locate = (path: string) =>
    [resolve(directory, path), resolve(path), join(directory, basename(path))].find(existsSync) ??
    resolve(directory, path)
  const pathsIn = (key: string) => (Labels[key] ?? '').split(',').filter(Boolean).map(locate)
  const envFile =
    options.envFile ??
    pathsIn(composeLabels.envFiles).filter((path) => path !== join(directory, '.env'))
  if (options.file !== undefined) return findFiles(directory, { file: options.file, envFile })
  const [first = directory, ...others] = pathsIn(composeLabels.files)
  const found = findFiles(directory, { envFile })
  const isRenamed = !existsSync(first) && found.paths.length > 0 && found.directory === directory
  const file = [first, ...others.filter(existsSync)]
  const isSuccessor =
    found.paths.every(existsSync) && file.every((path) => found.paths.includes(path))
  if (isRenamed || isSuccessor) return found
  if (!existsSync(first))
    throw new CommandError(
      `project ${Labels[composeLabels.project]} was started from ${first}, which this host lacks; if a tool such as ` +
        `Portainer keeps the file, add the labels there (midonet policy suggest prints them)`,
    )
  return { ...findFiles(directory, { file, envFile }), directory }
}

/** Returns the variables that Compose reads for itself. */
export function variablesOf(list: Pick<FileList, 'directory' | 'envFiles'>): NodeJS.ProcessEnv {
  const stored = envFilesOf(list).map((path) =>
    parseEnv(readText(path)?.replace(/^\uFEFF/, '') ?? ''),
  )
  return Object.assign({}, ...stored, process.env)
}

/** Returns a list whose last file can get the lines. With `isSeparate`, that is not a file of the user's. */
export function withTarget(list: FileList, isSeparate: boolean): ChangedList {
  const { directory, paths, source } = list
  const last = paths.at(-1) ?? ''
  const adding = (path: string) => ({ ...list, paths: [...paths, path] })
  const texts = new Map<string, string>()
  const isOverride = basename(last).includes('override') || hasMarks(readText(last) ?? '')
  if (basename(last) === ownName || (paths.length > 1 && isOverride && !isSeparate))
    return { list, texts }
  if (source === 'names' && paths.length === 1)
    return { list: adding(last.replace(/\.(ya?ml)$/, '.override.$1')), texts }
  const own = join(dirname(paths[0] ?? ''), ownName)
  if (source === 'typed') return { list: adding(own), texts }
  const { path, text } = envFileOf(list)
  const separator = separatorOf(variablesOf(list))
  const value = [...paths, own].map((file) => relative(directory, file)).join(separator)
  const newline = text.includes('\r\n') ? '\r\n' : '\n'
  const edited =
    source === 'names'
      ? text.replace(
          /^\uFEFF?/,
          (start) => `${start}${addedLine}${newline}COMPOSE_FILE=${value}${newline}`,
        )
      : text.replace(assignment, (line) => `${line}${separator}${ownName}`)
  return { list: { ...adding(own), source: 'env-file' }, texts: texts.set(path, edited) }
}

/** Returns a list without some files that the commands have created. */
export function withoutFiles(list: FileList, deleted: readonly string[]): ChangedList {
  const paths = list.paths.filter((path) => !deleted.includes(path))
  if (list.source !== 'env-file' || !deleted.some((path) => basename(path) === ownName))
    return { list: { ...list, paths }, texts: new Map() }
  const { path, text } = envFileOf(list)
  const separator = separatorOf(variablesOf(list))
  const without = text.replace(assignment, (line) => line.replace(`${separator}${ownName}`, ''))
  const value = paths.map((file) => basename(file)).join(separator)
  const own = ['\n', '\r\n'].map((end) => `${addedLine}${end}COMPOSE_FILE=${value}${end}`)
  const added = paths.length === 2 ? own.find((lines) => without.includes(lines)) : undefined
  if (added === undefined) return { list: { ...list, paths }, texts: new Map([[path, without]]) }
  const rest = without.replace(added, '') || undefined
  return { list: { ...list, paths, source: 'names' }, texts: new Map([[path, rest]]) }
}

/** Rejects a list without its files. @throws CommandError */
export function checkFiles({ paths }: FileList): void {
  const missing = paths.find((path) => !existsSync(path))
  if (missing !== undefined) throw new CommandError(`${shown(missing)} does not exist`)
  if (paths.length === 0)
    throw new CommandError(
      "there is no Compose file here; change to the application's folder, or name its file with -f",
    )
}

/** An assignment, up to the end of its value. */
const assignment =
  /^\uFEFF?[ \t]*(?:export +)?COMPOSE_FILE *= *(?:"[^"\n]*|'[^'\n]*|\S+(?: +[^\s#]\S*)*)/gm

function separatorOf({ COMPOSE_PATH_SEPARATOR }: NodeJS.ProcessEnv): string {
  return COMPOSE_PATH_SEPARATOR || ':'
}

function envFilesOf({ directory, envFiles }: Pick<FileList, 'directory' | 'envFiles'>) {
  return envFiles.length > 0 ? envFiles : [join(directory, '.env')]
}

/** Returns the file that sets `COMPOSE_FILE`, or else the last one. */
function envFileOf(list: FileList): { readonly path: string; readonly text: string } {
  const files = envFilesOf(list).map((path) => ({ path, text: readText(path) ?? '' }))
  return (
    files.findLast(({ text }) => text.search(assignment) >= 0) ??
    files.at(-1) ?? { path: '', text: '' }
  )
}
