/** A directory with one JSON file for each value that a component has in memory. Failures are those of `StateFile`. */
import { createHash } from 'node:crypto'
import { mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { readIfExists, writeAtomic } from '../files/file.ts'
import { hasCode } from '../values/error.ts'
import type { Scope } from './scope.ts'
import { StateFile, type StateFileSettings } from './state-file.ts'

/** The declaration of a directory. */
export interface StateFolderSettings<Value> extends Pick<StateFileSettings, 'name' | 'what'> {
  readonly folder: string
  /** Converts the content of a file. Returns undefined if it is malformed. */
  readonly parse: (json: unknown) => Value | undefined
  readonly keyOf: (value: Value) => string
  /** Receives each value of the previous agent. That is late if its file cannot be read at first. */
  readonly restore: (value: Value) => void
  /** Returns the value to write, or undefined to remove the file. */
  readonly current: (key: string) => Value | undefined
}

/** One directory. A file that cannot be read or written does not affect the others. */
export class StateFolder<Value> {
  readonly #scope: Scope
  readonly #settings: StateFolderSettings<Value>
  readonly #file: StateFile
  /** The keys whose files must be written or removed. */
  readonly #changed = new Set<string>()
  /** The names of the files that have not been read yet, or undefined until the directory has been listed. */
  #unread: Set<string> | undefined

  /** Restores the values before it returns. Malformed files are removed. */
  constructor(scope: Scope, settings: StateFolderSettings<Value>) {
    this.#scope = scope
    this.#settings = settings
    this.#file = new StateFile(scope, {
      name: settings.name,
      what: settings.what,
      file: settings.folder,
      savesPartly: true,
      load: () => this.#load(),
      save: (isLate) => this.#write(isLate),
    })
  }

  /** Whether all files have been read. */
  get isLoaded(): boolean {
    return this.#file.isLoaded
  }

  /** Returns whether a key may have a file that could not be read. */
  isUnread(key: string): boolean {
    return this.#unread?.has(fileNameOf(key)) ?? true
  }

  /** Notes the change of a value, which is written within `ms`. */
  saveWithin(key: string, ms: number): void {
    this.#changed.add(key)
    this.#file.saveWithin(ms)
  }

  /** Writes the changes of some values before it returns. */
  saveNow(keys: readonly string[]): void {
    for (const key of keys) this.#changed.add(key)
    this.#file.saveNow()
  }

  /** Removes a file now, even one that could not be read. Throws if that fails. */
  remove(key: string): void {
    rmSync(join(this.#settings.folder, fileNameOf(key)), { force: true })
    this.#unread?.delete(fileNameOf(key))
    this.#changed.delete(key)
  }

  #load(): void {
    const { folder, parse, keyOf, restore } = this.#settings
    this.#unread ??= new Set(listFiles(folder))
    const unread = this.#unread
    forAll([...unread], (name) => {
      const path = join(folder, name)
      const value = parse(parseOrUndefined(readIfExists(path) ?? ''))
      if (value !== undefined && name === fileNameOf(keyOf(value))) restore(value)
      else {
        // An interrupted write leaves its draft.
        if (!name.endsWith('.new')) this.#scope.warn(`removed the malformed file ${path}`)
        rmSync(path, { force: true })
      }
      unread.delete(name)
    })
  }

  #write(isLate: () => boolean): 'unfinished' | undefined {
    const { folder, current } = this.#settings
    const writable = [...this.#changed].filter((key) => !this.isUnread(key))
    let written = 0
    forAll(writable, (key) => {
      if (written > 0 && isLate()) return
      const value = current(key)
      if (value === undefined) this.remove(key)
      else {
        mkdirSync(folder, { recursive: true, mode: 0o700 })
        writeAtomic(join(folder, fileNameOf(key)), JSON.stringify(value), { mode: 0o600 })
      }
      this.#changed.delete(key)
      written++
    })
    return written < writable.length ? 'unfinished' : undefined
  }
}

/** A key can be longer than a file name. */
function fileNameOf(key: string): string {
  return createHash('sha256').update(key).digest('hex').slice(0, 32)
}

function listFiles(folder: string): readonly string[] {
  try {
    return readdirSync(folder)
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return []
    throw error
  }
}

function parseOrUndefined(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

/** Applies `work` to all items, also after a failure, and then throws the first failure. */
function forAll<Item>(items: readonly Item[], work: (item: Item) => void): void {
  const errors: unknown[] = []
  for (const item of items)
    try {
      work(item)
    } catch (error) {
      errors.push(error)
    }
  if (errors.length > 0) throw errors[0]
}
