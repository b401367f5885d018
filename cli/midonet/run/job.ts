/** The command's side of a job. The agent removes the job as soon as the command's socket closes. */
import { once } from 'node:events'
import { closeSync, mkdirSync, openSync, readSync, statSync } from 'node:fs'
import { createServer, type Server, type Socket } from 'node:net'
import { dirname, join } from 'node:path'
import type { EndedJob, JobEvent, JobRequest, StartedJob } from '../../../api/job.ts'
import { jobSocketFolder } from '../../../names/job.ts'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { accessAdvice, agentSocket } from '../../agent-socket.ts'
import { requestJson } from '../../json-request.ts'
import { CommandError } from '../error.ts'

/** A request waits for those of the other jobs that start or end at the same time. */
const timeoutMs = 300_000

/** A job, from before its network to after its removal. */
export class Job {
  readonly id = randomId()
  onEvent: ((event: JobEvent) => void) | undefined
  readonly #socketPath = agentSocket()
  #server: Server | undefined

  /**
   * Makes the agent create the network, and calls `onReceived` when the agent has begun. Call `close` also if this
   * fails. @throws CommandError
   */
  async start(request: Omit<JobRequest, 'id'>, onReceived: () => void): Promise<StartedJob> {
    const folder = jobSocketFolder(dirname(this.#socketPath))
    try {
      // A user cannot create the directory, which would hide that the agent is not running.
      statSync(this.#socketPath)
      makeFolder(folder)
      this.#server = createServer((agent) => this.#read(agent)).once('connection', onReceived)
      await once(this.#server.listen(join(folder, this.id)).unref(), 'listening')
    } catch (error) {
      throw this.#explain(error)
    }
    return (await this.#post('/jobs/start', { ...request, id: this.id })) as StartedJob
  }

  /** Makes the agent remove the container and the network, and returns the report. @throws CommandError */
  async end({ network }: StartedJob): Promise<EndedJob> {
    return (await this.#post('/jobs/end', { id: this.id, network })) as EndedJob
  }

  close(): void {
    this.#server?.close()
  }

  #read(agent: Socket): void {
    let partial = ''
    agent.unref().on('error', () => agent.destroy())
    agent.setEncoding('utf8').on('data', (text) => {
      const lines = `${partial}${text}`.split('\n')
      partial = lines.pop() ?? ''
      for (const line of lines) this.onEvent?.(JSON.parse(line))
    })
  }

  async #post(path: string, body: object): Promise<unknown> {
    const request = { socketPath: this.#socketPath, path, body, timeoutMs }
    const { status, value } = await requestJson(request).catch((error) => {
      throw this.#explain(error)
    })
    if (status === 200) return value
    throw new CommandError(String(fieldsOf(value).message))
  }

  #explain(error: unknown): CommandError {
    const path = this.#socketPath
    if (hasCode(error, 'ENOENT', 'ECONNREFUSED'))
      return new CommandError(
        `the agent is not running (cannot connect to ${path}); start it with: midonet agent`,
      )
    if (hasCode(error, 'EACCES', 'EPERM'))
      return new CommandError(`permission denied for ${path}; ${accessAdvice}`)
    return new CommandError(
      `the connection to the agent failed (${errorMessage(error)}); check its log`,
    )
  }
}

function makeFolder(path: string): void {
  try {
    mkdirSync(path, { mode: 0o700 })
  } catch (error) {
    if (!hasCode(error, 'EEXIST')) throw error
  }
}

/** The crypto module loads slowly. */
function randomId(): string {
  const bytes = Buffer.alloc(6)
  const fd = openSync('/dev/urandom', 'r')
  readSync(fd, bytes)
  closeSync(fd)
  return bytes.toString('hex')
}
