/**
 * The origin of each container's security group label. Docker merges an image's labels into those of the container,
 * so only a comparison with the image shows who has set one. Docker may drop an image that containers still use, for
 * example after a rebuild, so each verdict is stored for as long as its container exists.
 */
import type { Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { mapConcurrently, orAfter } from '../../runtime/wait.ts'
import { errorMessage } from '../../text/error.ts'
import { fromJsonLines, readIfExists, toJsonLines, writeAtomic } from '../../text/file.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import { type DockerMirror, dockerProblem } from '../engine/mirror.ts'
import { groupsKey } from '../model/options/options.ts'

const limits = {
  /** The longest wait for an image. */
  imageMs: 1_500,
  concurrency: 8,
} as const

/** A line of the file. */
interface Verdict {
  readonly container: string
  readonly origin: 'user' | 'image'
}

/** The origin of a label, or the reason why it is unknown. */
export type Origin = Verdict['origin'] | { readonly reason: string; readonly isTemporary: boolean }

/** The verdicts of this host's containers. */
export class LabelOrigins {
  readonly #scope: Scope
  readonly #docker: DockerMirror
  readonly #file: string
  readonly #fileLoop: Loop
  readonly #verdicts = new Map<string, Verdict>()
  #isLoaded = false
  #isSaved = true

  constructor(scope: Scope, docker: DockerMirror, file: string) {
    this.#scope = scope
    this.#docker = docker
    this.#file = file
    this.#fileLoop = scope.loop({
      name: 'label-origins-file',
      hasCooldown: false,
      pass: () => this.#synchronizeFile(),
    })
    scope.loop({
      name: 'label-origins',
      triggers: [onEvent(docker.events, changesLabelled)],
      problem: dockerProblem,
      pass: () => this.#pass(),
    })
  }

  /** Returns the origin of a container's label. The wait for Docker is bounded. Never rejects. */
  async of({ id, image, labels }: DockerContainer): Promise<Origin> {
    const known = this.#verdicts.get(id)
    if (known !== undefined) return known.origin
    const judge = async (): Promise<Origin> => {
      const imageLabels = await this.#docker.client.imageLabels(image)
      if (imageLabels === undefined)
        return { reason: 'Docker no longer has that image', isTemporary: !this.#isLoaded }
      const origin = imageLabels[groupsKey] === labels[groupsKey] ? 'image' : 'user'
      this.#verdicts.set(id, { container: id, origin })
      this.#save()
      return origin
    }
    const late = { reason: 'Docker did not describe that image in time', isTemporary: true }
    try {
      return await orAfter(limits.imageMs, judge(), late, this.#scope.clock)
    } catch (error) {
      return { reason: errorMessage(error), isTemporary: true }
    }
  }

  /** Judges the containers that have not started yet, while their images exist, and forgets the deleted ones. */
  async #pass(): Promise<void> {
    const { client } = this.#docker
    if (!this.#docker.isExpected()) return
    const labelled = await client.withLabel(groupsKey)
    // A container whose origin stays unknown is reported when it runs.
    await mapConcurrently(labelled, limits.concurrency, (one) => this.of(one))
    const listed = new Set(labelled.map(({ id }) => id))
    for (const id of [...this.#verdicts.keys()]) {
      if (listed.has(id) || (await client.describe(id)) !== undefined) continue
      this.#verdicts.delete(id)
      this.#save()
    }
  }

  #save(): void {
    this.#isSaved = false
    this.#fileLoop.within(0)
  }

  #synchronizeFile(): void {
    // A damaged line only makes the origin of its container unknown.
    const stored = this.#isLoaded
      ? []
      : fromJsonLines(readIfExists(this.#file) ?? '', isVerdict).values
    for (const verdict of stored) this.#verdicts.set(verdict.container, verdict)
    this.#isLoaded = true
    if (!this.#isSaved)
      writeAtomic(this.#file, toJsonLines(this.#verdicts.values()), { mode: 0o600, flush: true })
    this.#isSaved = true
  }
}

function changesLabelled({ type, action, attributes }: DockerEvent): boolean {
  if (type !== 'container') return type === 'any'
  return (action === 'create' || action === 'destroy') && attributes?.[groupsKey] !== undefined
}

function isVerdict(value: unknown): value is Verdict {
  const { container, origin } = Object(value)
  return typeof container === 'string' && (origin === 'user' || origin === 'image')
}
