/**
 * The file of the options that each container has had on each network. An updater replaces a container with a copy of
 * what Docker knows, which lacks restored options. The copy of a Compose service is recognized by its name and the hash
 * of its configuration. The name is needed because an image can set any label.
 */

import type { Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { fromJsonLines, readIfExists, toJsonLines, writeAtomic } from '../../text/file.ts'
import type { NamedContainer } from '../engine/named-container.ts'
import { isDerivedMac } from '../model/endpoint/mac.ts'
import { isEmpty, lostOptions, type Options, protectionsOf } from './options.ts'

const limits = {
  /** The time and the number of records for which deleted containers are kept for their copies. */
  deletedMs: 3_600_000,
  deleted: 256,
  /** The number of a container's names that are kept. An updater may rename it before it creates the copy. */
  names: 4,
} as const

/** The options of a service in its Compose file. */
interface Declared {
  readonly hash: string
  /** The latest names of the container. */
  readonly names: readonly string[]
  readonly options: Options
}

/** The options of a container on a network. */
export interface Remembered {
  readonly container: string
  /** The name of the network, which unlike its id outlives a recreation. */
  readonly network: string
  readonly options: Options
  readonly declared?: Declared | undefined
  /** A fixed MAC address that the driver could also derive for another container. Updaters leave such settings. */
  readonly mac?: string | undefined
  /** The Unix time in milliseconds at which the container was deleted. */
  readonly deletedMs?: number
}

/** An endpoint whose container is not known yet, with its own options. */
interface Waiting {
  readonly endpoint: string
  readonly options: Options
}

/** The remembered options. Every method throws while the file cannot be read. */
export class OptionMemory {
  readonly #scope: Scope
  readonly #file: string
  readonly #loop: Loop
  /** By container and network. */
  readonly #remembered = new Map<string, Remembered>()
  readonly #waiting = new Map<string, Waiting>()
  #isLoaded = false
  #isSaved = true

  constructor(scope: Scope, file: string) {
    this.#scope = scope
    this.#file = file
    this.#loop = scope.loop({
      name: 'container-options-file',
      hasCooldown: false,
      pass: () => this.save(),
    })
  }

  list(): readonly Remembered[] {
    this.#load()
    return [...this.#remembered.values()].filter(({ deletedMs }) => deletedMs === undefined)
  }

  /** Whether a container without options may be the copy of one that has had some. */
  get expectsCopies(): boolean {
    this.#load()
    return [...this.#remembered.values()].some(({ declared }) => declared !== undefined)
  }

  get(container: string, network: string): Options {
    this.#load()
    return this.#remembered.get(`${container} ${network}`)?.options ?? {}
  }

  /** Adds the options that Docker has for a container. */
  record({ id: container, name, compose, networks }: NamedContainer): void {
    this.#load()
    for (const { name: network, names, options: given, fixedMac } of networks) {
      const key = `${container} ${network}`
      const own = protectionsOf(given)
      const before = this.#remembered.get(key)
      // A container that the user has connected lacks the service's alias.
      const isDeclared = compose !== undefined && names.includes(compose.service) && !isEmpty(own)
      const found = before
        ? before.declared
        : (this.#findOriginal(name, compose?.hash, network) ??
          (isDeclared ? { hash: compose.hash, names: [], options: own } : undefined))
      const declared = found && {
        ...found,
        names: [...found.names.filter((one) => one !== name), name].slice(-limits.names),
      }
      const earlier = before?.options ?? declared?.options ?? {}
      const options = protectionsOf({ ...lostOptions(earlier, own), ...own })
      const mac = fixedMac !== undefined && isDerivedMac(fixedMac) ? fixedMac : before?.mac
      const next = { ...before, container, network, options, declared, mac }
      if (
        (isEmpty(options) && mac === undefined) ||
        JSON.stringify(next) === JSON.stringify(before)
      )
        continue
      this.#remembered.set(key, next)
      this.#change()
    }
  }

  forget(container: string): void {
    const own = this.list().filter((one) => one.container === container)
    if (own.length === 0) return
    const nowMs = Date.now()
    for (const one of own) {
      const key = `${container} ${one.network}`
      this.#remembered.delete(key)
      if (one.declared !== undefined) this.#remembered.set(key, { ...one, deletedMs: nowMs })
    }
    const deleted = [...this.#remembered].filter(([, one]) => one.deletedMs !== undefined)
    for (const [at, [key, { deletedMs = 0 }]] of deleted.entries())
      if (at < deleted.length - limits.deleted || nowMs - deletedMs > limits.deletedMs)
        this.#remembered.delete(key)
    this.#change()
  }

  #findOriginal(name: string, hash: string | undefined, network: string): Declared | undefined {
    if (hash === undefined) return undefined
    return [...this.#remembered.values()].findLast(
      (one) =>
        one.network === network && one.declared?.hash === hash && one.declared.names.includes(name),
    )?.declared
  }

  /** The endpoints that are closed until their container is known. */
  get waiting(): ReadonlyMap<string, Waiting> {
    this.#load()
    return this.#waiting
  }

  /** Starts the wait of an endpoint, or ends it if `options` is undefined. */
  setWaiting(endpoint: string, options: Options | undefined): void {
    this.#load()
    if (options === undefined) this.#waiting.delete(endpoint)
    else this.#waiting.set(endpoint, { endpoint, options })
    this.#change()
  }

  /** Writes the changes now. */
  save(): void {
    this.#load()
    const lines = [...this.#remembered.values(), ...this.#waiting.values()]
    if (!this.#isSaved) writeAtomic(this.#file, toJsonLines(lines), { mode: 0o600, flush: true })
    this.#isSaved = true
  }

  #change(): void {
    this.#isSaved = false
    this.#loop.within(0)
  }

  #load(): void {
    if (this.#isLoaded) return
    const { values, damaged } = fromJsonLines(readIfExists(this.#file) ?? '', isLine)
    // Docker still has the options of most containers, and the others are reported for their lost alias.
    if (damaged > 0)
      this.#scope.health.recordRepair(
        `replaced ${damaged} damaged lines of ${this.#file} with the options that Docker knows`,
      )
    for (const line of values)
      if ('endpoint' in line) this.#waiting.set(line.endpoint, line)
      else this.#remembered.set(`${line.container} ${line.network}`, line)
    this.#isLoaded = true
  }
}

function isLine(value: unknown): value is Remembered | Waiting {
  const { container, network, endpoint, options, declared } = Object(value)
  const isText = (one: unknown) => typeof one === 'string'
  const areOptions = (one: unknown) =>
    one === Object(one) && Object.values(Object(one)).every(isText)
  const hasSubject = isText(endpoint) || (isText(container) && isText(network))
  const isDeclared = Array.isArray(declared?.names) && areOptions(declared.options)
  return hasSubject && areOptions(options) && (declared === undefined || isDeclared)
}
