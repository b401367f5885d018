/** The place of each setting in a project's files, and the check that Compose reads the result as intended. */
import { isDeepStrictEqual } from 'node:util'
import { groupBy } from '../../../topology/group-by.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { CommandError } from '../error.ts'
import { type Config, findUnintended } from './config.ts'
import { EditError, type Setting, withSettings } from './edit.ts'
import { type ChangedList, withTarget } from './file-list.ts'
import { marks } from './marks.ts'
import type { Project } from './project.ts'
import { checkWritable, readText, shown } from './user-file.ts'
import { YamlText } from './yaml-text.ts'

/** A value that the merged configuration must have. */
export interface Intent {
  readonly path: readonly string[]
  /** Returns the value from the present one, which is either resolved or has the variables of its file. */
  readonly update: (present: unknown) => unknown
  /** Set for a list or a mapping, which Compose merges with those of earlier files. */
  readonly isMerged?: true
  /** Set if it stays in the file that has it. A copy in the override would hide the user's later edits there. */
  readonly isInPlace?: true
}

/** The new state of the files. `texts` has only those that change. */
export interface Change extends ChangedList {
  readonly config: Config
  /** The texts that those files had. */
  readonly former: ChangedList['texts']
}

/** Returns the intent to set a value. */
export function setting(path: readonly string[], value: string): Intent {
  return { path, update: () => value }
}

/** Returns the change that gives a project some values. @throws CommandError */
export async function changeFor(project: Project, intents: readonly Intent[]): Promise<Change> {
  const needed = intents.filter((intent) => !isMet(project.config, project.config, intent))
  const change = await checkChange(project, needed.length === 0 ? project : edit(project, needed))
  const unmet = needed.find((intent) => !isMet(project.config, change.config, intent))
  if (unmet === undefined) return change
  const value = JSON.stringify(unmet.update(valueAt(project.config, unmet.path)))
  throw new CommandError(
    `no override can set ${unmet.path.join('.')}; write ${value} there yourself`,
  )
}

/** Has Compose read some new files, which must not change anything but MidoNet's settings. @throws CommandError */
export async function checkChange(
  project: Project,
  { list, texts: all }: ChangedList,
): Promise<Change> {
  const formerOf = (path: string) =>
    project.stored.has(path) ? project.stored.get(path) : readText(path)
  const texts = new Map([...all].filter(([path, text]) => text !== formerOf(path)))
  const former = new Map([...texts.keys()].map((path) => [path, formerOf(path)]))
  for (const path of texts.keys()) checkWritable(path)
  const config = texts.size === 0 ? project.config : await project.compose.config({ list, texts })
  const unintended = findUnintended(project.config, config)
  if (unintended === undefined) return { list, texts, former, config }
  const names = [...texts.keys()].map(shown).join(' and ')
  throw new CommandError(
    `editing ${names} would also change ${unintended}; set the labels by hand instead`,
  )
}

function valueAt(config: Config, path: readonly string[]): unknown {
  return path.reduce<unknown>((value, key) => fieldsOf(value)[key], config)
}

function isMet(before: Config, after: Config, { path, update }: Intent): boolean {
  // Compose omits empty options, and a variable may stand for several words.
  const normal = (value: unknown) =>
    typeof value === 'string' ? value.trim().split(/\s+/) : (value ?? {})
  return isDeepStrictEqual(normal(valueAt(after, path)), normal(update(valueAt(before, path))))
}

/** An override whose anchors prevent the edit stays as it is, and gets a successor. */
function edit(project: Project, intents: readonly Intent[]): ChangedList {
  let failure: unknown
  for (const isCautious of [false, true]) {
    try {
      return editFiles(project, intents, isCautious)
    } catch (error) {
      if (!(error instanceof EditError)) throw error
      failure = error
    }
  }
  throw failure
}

function editFiles(project: Project, intents: readonly Intent[], isSeparate: boolean): ChangedList {
  const { list, texts: ofList } = withTarget(project.list, isSeparate)
  const target = list.paths.at(-1) ?? ''
  const textOf = (path: string) =>
    project.texts.get(path) ?? project.stored.get(path) ?? readText(path) ?? `${marks.created}\n`
  const files = new Map(list.paths.map((path) => [path, new YamlText(textOf(path))]))
  const placer = new Placer(project, files, target)
  const placed = intents.flatMap((intent) => placer.place(intent))
  const texts = new Map([...project.texts, ...ofList])
  for (const [path, own] of groupBy(placed, ({ file }) => file)) {
    const settings = path === target ? placer.withRepeated(own) : own
    try {
      texts.set(path, withSettings(textOf(path), settings))
    } catch (error) {
      if (!(error instanceof EditError) || (path === target && !isSeparate)) throw error
      const lines = own.map(
        ({ path: keys, value }) => `  ${keys.join('.')}: ${JSON.stringify(value)}`,
      )
      throw new CommandError(
        `cannot edit ${shown(path)}: ${error.message}; set this yourself:\n${lines.join('\n')}`,
      )
    }
  }
  return texts.has(target)
    ? { list, texts }
    : { list: project.list, texts: new Map([...texts].filter(([path]) => !ofList.has(path))) }
}

type Placed = Setting & { readonly file: string }

/** The choice of a file for each setting. */
class Placer {
  readonly #project: Project
  readonly #files: ReadonlyMap<string, YamlText>
  readonly #target: string

  constructor(project: Project, files: ReadonlyMap<string, YamlText>, target: string) {
    this.#project = project
    this.#files = files
    this.#target = target
  }

  place(intent: Intent): readonly Placed[] {
    const { path, update, isMerged, isInPlace } = intent
    const { config, compose, isStack } = this.#project
    const present = valueAt(config, path)
    const written = this.#written(path)
    const last = written.at(-1)
    const inTarget = { file: this.#target, path, value: update(present) }
    if (isMerged && present !== undefined && !this.#replacesWhole(path)) {
      const asWritten = { ...inTarget, value: update(written.length === 1 ? last?.value : present) }
      if (written.length === 1 && last?.file === this.#target) return [asWritten]
      if (compose.canOverride && !isStack) return [{ ...asWritten, overrides: true }]
      // The first file decides what comes first in a list, and each file adds its keys to a mapping.
      const edited = path.at(-1) === 'dns' ? written.slice(0, 1) : written
      return edited.map(({ file, value }) => ({ file, path, value: update(value) }))
    }
    if (last === undefined) return [inTarget]
    const asWritten = { file: last.file, path, value: update(last.value) }
    return [
      isInPlace && this.#isOwnLine(last.file, path)
        ? asWritten
        : { ...asWritten, file: this.#target },
    ]
  }

  /** Adds what Compose 1 and Swarm need in an override: the version, and the rest of each network. */
  withRepeated(settings: readonly Setting[]): readonly Setting[] {
    const { compose, isStack, config } = this.#project
    const lacks = (path: readonly string[]) =>
      this.#files.get(this.#target)?.read(path) === undefined
    const version = this.#written(['version']).filter(
      () => (compose.isFirstGeneration || isStack) && lacks(['version']),
    )
    const networks = groupBy(
      settings.filter(({ path }) => this.#replacesWhole(path)),
      ({ path }) => path[1] ?? '',
    )
    const repeated = [...networks].flatMap(([key, own]) => {
      const path = ['networks', key]
      const whole = lacks(path) ? (this.#written(path).at(-1)?.value ?? valueAt(config, path)) : {}
      return Object.entries(fieldsOf(whole))
        .filter(([field]) => !own.some((one) => one.path[2] === field))
        .map(([field, value]) => ({ path: [...path, field], value }))
    })
    return [
      ...version.slice(0, 1).map(({ value }) => ({ path: ['version'], value: String(value) })),
      ...settings,
      ...repeated,
    ]
  }

  #replacesWhole([section]: readonly string[]): boolean {
    return (
      section === 'networks' && this.#project.compose.isFirstGeneration && !this.#project.isStack
    )
  }

  #written(path: readonly string[]) {
    return [...this.#files]
      .map(([file, yaml]) => ({ file, value: yaml.read(path) }))
      .filter(({ value }) => value !== undefined)
  }

  #isOwnLine(file: string, path: readonly string[]): boolean {
    return this.#files.get(file)?.isDirect(path) === true
  }
}
