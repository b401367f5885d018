/** A service of a job. Its client stays attached, because Docker deletes the log of a container that it removes. */
import { type ChildProcess, spawn } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { jobLabel } from '../../../names/job.ts'
import { CommandError } from '../error.ts'
import { clientFailure } from './client.ts'
import { inspect } from './engine.ts'
import { warn } from './options.ts'

const limits = {
  /** The first and the longest interval of the inspections. */
  firstMs: 50,
  mostMs: 500,
  /** The time after which the user learns what the job waits for. */
  noticeMs: 10_000,
  /** The end of the output that a failure shows. */
  lines: 20,
  characters: 4_096,
} as const

/** The container of a service, from its start to the end of the job. */
export class Service {
  readonly #name: string
  readonly #client: ChildProcess
  #output = ''
  #failure: CommandError | undefined
  #isInUse = false

  /** Runs Docker's client. A signal of the terminal is for the job, and does not reach it. */
  constructor(name: string, words: readonly string[]) {
    this.#name = name
    this.#client = spawn('docker', words, { stdio: ['ignore', 'pipe', 'pipe'], detached: true })
    for (const stream of [this.#client.stdout, this.#client.stderr])
      stream?.setEncoding('utf8').on('data', (text) => {
        this.#output = `${this.#output}${text}`.slice(-limits.characters)
      })
    this.#client.on('error', (error) => {
      this.#failure = clientFailure(error)
    })
    this.#client.on('close', (code, signal) => {
      this.#failure ??= this.#describe(`has exited with status ${code ?? signal}`)
      if (this.#isInUse) warn(`warning: ${this.#failure.message}`)
    })
  }

  /** Waits until the container runs and is healthy. The health check bounds that time. @throws CommandError */
  async ready(socket: string, container: string, job: string): Promise<void> {
    let awaited = 'the image and the start'
    const notice = setTimeout(
      () => warn(`waiting for ${awaited} of service ${this.#name}`),
      limits.noticeMs,
    )
    try {
      for (let ms: number = limits.firstMs; ; ms = Math.min(1.25 * ms, limits.mostMs)) {
        await sleep(ms)
        const { Config, State } = (await inspect(socket, 'containers', container)) ?? {}
        if (this.#failure !== undefined) throw this.#failure
        // Another container may have the name.
        if (Config?.Labels?.[jobLabel] !== job || State?.Running !== true) continue
        const { Status = 'healthy', Log } = State.Health ?? {}
        if (Status === 'healthy') break
        awaited = 'the health check'
        const check = Log?.at(-1)?.Output.trim()
        if (Status === 'unhealthy')
          throw this.#describe(`has failed its health check${check ? ` (${check})` : ''}`)
      }
    } finally {
      clearTimeout(notice)
    }
    this.#isInUse = true
  }

  /** Ends the client. The agent removes the container. */
  close(): void {
    this.#isInUse = false
    this.#client.kill('SIGKILL')
    // The client may be a script, whose children keep the pipes open.
    for (const stream of [this.#client.stdout, this.#client.stderr]) stream?.destroy()
  }

  #describe(event: string): CommandError {
    const lines = this.#output.split(/\r?\n/).filter(Boolean).slice(-limits.lines)
    const output = lines.length === 0 ? '' : ['; its last output was:', ...lines].join('\n  ')
    return new CommandError(`service ${this.#name} ${event}${output}`)
  }
}
