/**
 * The hosts files of containers that are starting. Docker 26 rebuilds such a file twice after Join, the second time
 * just before it starts the first process, and makes no call to the driver in between. Only the file shows when the
 * remote names must be written again.
 */
import { type FSWatcher, watch } from 'node:fs'
import { Emitter } from '../../runtime/emitter.ts'
import type { Scope } from '../../runtime/scope.ts'
import { errorMessage, hasCode } from '../../values/error.ts'

/** A container between a Join and its start. */
export interface StartingContainer {
  readonly id: string
  /** The endpoint that it has joined last. */
  readonly endpoint: string
  readonly hostsFile: string
  /** Adds the missing names to the file. */
  readonly write: () => void
  /** Starts its DNS server. It is present while that waits for the container's namespace. */
  serve?: (() => Promise<void>) | undefined
}

interface Watched extends StartingContainer {
  watcher?: FSWatcher
}

/** Restores the names in the hosts files of starting containers after each change. */
export class StartingFiles {
  readonly #scope: Scope
  readonly #changes = new Emitter<StartingContainer>()
  readonly #watched = new Map<string, Watched>()

  constructor(scope: Scope) {
    this.#scope = scope
    scope.watch({
      name: 'starting-names',
      source: this.#changes,
      handle: ({ write }) => write(),
      resync: () => {
        for (const { write } of this.#watched.values()) write()
      },
    })
    scope.onClose(() => void this.retain(() => false))
  }

  /** Writes a container's file, and watches it until `retain` drops the container. */
  add(container: StartingContainer): void {
    const { id, hostsFile, write } = container
    const warn = (error: unknown) =>
      this.#scope.warn(
        `container ${id.slice(0, 12)} may start without its remote names: ${errorMessage(error)}`,
      )
    this.retain((other) => other.id !== id)
    const watched: Watched = { ...container }
    this.#watched.set(id, watched)
    write()
    try {
      watched.watcher = watch(hostsFile, { persistent: false }, () => this.#changes.emit(container))
      watched.watcher.on('error', warn)
    } catch (error) {
      // `write` reports a file that the agent cannot see.
      if (!hasCode(error, 'ENOENT')) warn(error)
    }
  }

  /** The containers whose DNS servers wait for their namespace. */
  get unserved(): readonly StartingContainer[] {
    return [...this.#watched.values()].filter(({ serve }) => serve !== undefined)
  }

  /** Stops watching the files of all other containers, and returns their ids. */
  retain(isStarting: (container: StartingContainer) => boolean): ReadonlySet<string> {
    const dropped = new Set<string>()
    for (const [id, container] of this.#watched) {
      if (isStarting(container)) continue
      container.watcher?.close()
      this.#watched.delete(id)
      dropped.add(id)
    }
    return dropped
  }
}
