/** The file of the options that each container has had on each network. */
import type { Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { fromJsonLines, readIfExists, toJsonLines, writeAtomic } from '../../text/file.ts'
import type { NamedContainer } from '../engine/named-container.ts'
import { isEmpty, lostOptions, type Options, protectionsOf } from './options.ts'

/** The options of a container on a network. */
export interface Remembered {
  readonly container: string
  /** The name of the network, which unlike its id outlives a recreation. */
  readonly network: string
  readonly options: Options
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
    return [...this.#remembered.values()]
  }

  get(container: string, network: string): Options {
    this.#load()
    return this.#remembered.get(`${container} ${network}`)?.options ?? {}
  }

  /** Adds the options that Docker has for a container. */
  record({ id: container, networks }: NamedContainer): void {
    for (const { name: network, options: given } of networks) {
      const own = protectionsOf(given)
      const before = this.get(container, network)
      const options = protectionsOf({ ...lostOptions(before, own), ...own })
      if (isEmpty(own) || JSON.stringify(options) === JSON.stringify(before)) continue
      this.#remembered.set(`${container} ${network}`, { container, network, options })
      this.#change()
    }
  }

  forget(container: string): void {
    for (const { network } of this.list().filter((one) => one.container === container)) {
      this.#remembered.delete(`${container} ${network}`)
      this.#change()
    }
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
      this.#scope.warn(
        `${damaged} damaged lines of ${this.#file} are replaced by what Docker knows`,
      )
    for (const line of values)
      if ('endpoint' in line) this.#waiting.set(line.endpoint, line)
      else this.#remembered.set(`${line.container} ${line.network}`, line)
    this.#isLoaded = true
  }
}

function isLine(value: unknown): value is Remembered | Waiting {
  const { container, network, endpoint, options } = Object(value)
  const isText = (one: unknown) => typeof one === 'string'
  const hasSubject = isText(endpoint) || (isText(container) && isText(network))
  return hasSubject && options === Object(options) && Object.values(options).every(isText)
}
