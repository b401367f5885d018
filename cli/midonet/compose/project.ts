/** The project that a command is about: its files, their merged configuration, and what Docker has of it. */

import { existsSync, realpathSync } from 'node:fs'
import { basename } from 'node:path'
import { composeLabels } from '../../../names/compose.ts'
import { CommandError } from '../error.ts'
import { selectedSocket } from '../run/engine.ts'
import type { Config } from './config.ts'
import { Docker, isReplica, type Listed, type Network, serviceOf } from './docker.ts'
import {
  checkFiles,
  type FileList,
  type FileOptions,
  filesOf,
  findFiles,
  variablesOf,
  withoutFiles,
} from './file-list.ts'
import { addedServices, hasMarks, withoutMarks, withoutServices } from './marks.ts'
import { Compose, type Files } from './program.ts'
import { readText, type Texts } from './user-file.ts'

/** The options that select a project. */
export interface ProjectOptions extends FileOptions {
  readonly projectName?: string
}

/** A project before the change. */
export interface Project {
  readonly name: string
  readonly docker: Docker
  readonly compose: Compose
  readonly list: FileList
  /** The texts of the files on the disk. */
  readonly stored: Texts
  /** The files that differ from those, because they no longer have the blocks of `goneServices`. */
  readonly texts: Texts
  readonly goneServices: readonly string[]
  /** The profiles that Compose cannot read, such as one that lacks its environment file. `config` omits them. */
  readonly unreadProfiles: readonly string[]
  readonly config: Config
  /** The containers of its services, the newest first. */
  readonly containers: readonly Listed[]
  /** All containers and networks of the engine. */
  readonly engine: { readonly containers: readonly Listed[]; readonly networks: readonly Network[] }
  readonly isStack: boolean
  /** Compose's option for the name, if the user needs it. */
  readonly nameOption: readonly string[]
}

/** Finds and reads a project. @throws CommandError */
export async function openProject(options: ProjectOptions): Promise<Project> {
  const docker = new Docker(selectedSocket())
  const [all, networks] = await Promise.all([docker.containers(), docker.networks()])
  const here = findFiles(process.cwd(), options)
  const named = options.projectName ?? (process.env.COMPOSE_PROJECT_NAME || undefined)
  const newest = findRunning(all.filter(isReplica), named, here)
  const isElsewhere =
    newest && realPath(newest.Labels[composeLabels.directory]) !== realPath(here.directory)
  // The shell's list is that of the project in the current folder.
  if (isElsewhere) delete process.env.COMPOSE_FILE
  const list = newest === undefined ? here : filesOf(newest, options)
  checkFiles(list)
  const program = await Compose.find(newest?.Labels[composeLabels.version])
  const known = newest?.Labels[composeLabels.project] ?? named
  const stored = new Map(list.paths.map((path) => [path, readText(path)]))
  const loaded = await load(program.with({ project: known }), list, stored)
  const usual = defaultName(list)
  const name = known ?? loaded.config.name ?? usual
  const own = all.filter((one) => isReplica(one) && one.Labels[composeLabels.project] === name)
  const directory = own[0]?.Labels[composeLabels.directory] ?? ''
  if (newest === undefined && existsSync(directory))
    throw new CommandError(`project ${name} runs from ${directory}; run the command there`)
  const isOfStack = ({ Labels }: Pick<Network, 'Labels'>) => Labels?.[composeLabels.stack] === name
  const hasName =
    name === usual || [...stored.values()].some((text) => /^"?name"?:/m.test(text ?? ''))
  return {
    ...loaded,
    name,
    docker,
    compose: loaded.compose.with({ project: name }),
    list,
    stored,
    containers: own.filter((one) => Object.hasOwn(loaded.config.services, serviceOf(one))),
    engine: { containers: all, networks },
    isStack: own.length === 0 && (all.some(isOfStack) || networks.some(isOfStack)),
    nameOption: hasName ? [] : ['-p', name],
  }
}

/** Returns the files of a project as they would be without the commands. */
export function unmarkedFiles({ list, stored }: Pick<Project, 'list' | 'stored'>): Required<Files> {
  const marked = [...stored].filter(([, text]) => hasMarks(text ?? ''))
  const texts = marked.map(([path, text]) => [path, withoutMarks(text ?? '')] as const)
  const rest = withoutFiles(
    list,
    texts.flatMap(([path, text]) => (text === undefined ? path : [])),
  )
  return { list: rest.list, texts: new Map([...texts, ...rest.texts]) }
}

/** Returns whether the next command in this folder would not find a project without `-p`. */
export function needsName(project: Project): boolean {
  const { list, isStack, containers, nameOption } = project
  if (containers.length === 0) return isStack || nameOption.length > 0
  return realpathSync(list.directory) !== process.cwd() || projectsBeside(project).length > 0
}

/** Returns the other projects that run from the same files. */
export function projectsBeside({ engine, name, containers }: Project): readonly string[] {
  const sourceOf = (one: Listed | undefined) =>
    `${one?.Labels[composeLabels.directory]}\n${one?.Labels[composeLabels.files]?.split(',')[0]}`
  const same = engine.containers.filter(
    (one) => isReplica(one) && sourceOf(one) === sourceOf(containers[0]),
  )
  return [...new Set(same.map(({ Labels }) => Labels[composeLabels.project] ?? name))].filter(
    (other) => other !== name,
  )
}

/** Returns the newest container of the named project, or else of the project in a directory. */
function findRunning(
  replicas: readonly Listed[],
  name: string | undefined,
  here: FileList,
): Listed | undefined {
  if (name !== undefined)
    return replicas.find(({ Labels }) => Labels[composeLabels.project] === name)
  const directory = realPath(here.paths.length === 0 ? process.cwd() : here.directory)
  const local = replicas.filter(
    ({ Labels }) => realPath(Labels[composeLabels.directory]) === directory,
  )
  const projects = [...new Set(local.map(({ Labels }) => Labels[composeLabels.project]))].sort()
  if (projects.length > 1)
    throw new CommandError(
      `several projects run from this folder; choose one with -p: ${projects.join(' ')}`,
    )
  return local[0]
}

function realPath(path = ''): string {
  return existsSync(path) ? realpathSync(path) : path
}

function defaultName(list: FileList): string {
  const name = variablesOf(list).COMPOSE_PROJECT_NAME || basename(list.directory)
  return name
    .toLowerCase()
    .replace(/[^a-z0-9_-]/g, '')
    .replace(/^[_-]+/, '')
}

type Loaded = Pick<Project, 'compose' | 'config' | 'texts' | 'goneServices' | 'unreadProfiles'>

/** Reads all of a project, or else the part that Compose accepts. */
async function load(compose: Compose, list: FileList, stored: Texts): Promise<Loaded> {
  const read = (reader: Compose, files: Files) =>
    reader.config(files).catch((error) => {
      if (!(error instanceof CommandError)) throw error
    })
  const config = await read(compose, { list })
  if (config) return { compose, config, texts: new Map(), goneServices: [], unreadProfiles: [] }
  const { texts, goneServices } = await withoutGone(compose, list, stored)
  const all = await compose.namesOf({ list, texts }, 'profiles')
  const each = await Promise.all(
    all.map((profile) => read(compose.with({ profiles: [profile] }), { list, texts })),
  )
  const unreadProfiles = all.filter((_, at) => !each[at])
  const partial = compose.with({ profiles: all.filter((_, at) => each[at]) })
  return {
    compose: partial,
    config: await partial.config({ list, texts }),
    texts,
    goneServices,
    unreadProfiles,
  }
}

/** Compose rejects a project whose override still has the lists of a service that an update has removed. */
async function withoutGone(compose: Compose, list: FileList, stored: Texts) {
  const added = [...stored].map(([path, text = '']) => ({ path, text, names: addedServices(text) }))
  const services = await compose.namesOf(unmarkedFiles({ list, stored }), 'services')
  const goneServices = added.flatMap(({ names }) =>
    names.filter((name) => !services.includes(name)),
  )
  const changed = added.filter(({ names }) => names.some((name) => goneServices.includes(name)))
  return {
    goneServices,
    texts: new Map(changed.map(({ path, text }) => [path, withoutServices(text, goneServices)])),
  }
}
