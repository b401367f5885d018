/** The routes behind `midonet run`. They have no deadline of their own, because they wait for their turn at Docker. */

import type { ReportLine, RunReport } from './report.ts'
import { readRequest, requests } from './request.ts'
import { jsonBody, type Routes, respond } from './routes.ts'

/** The request of `POST /jobs/start`. The command already listens on the job's socket. */
export interface JobRequest {
  readonly id: string
  /** The egress lists as they were typed. */
  readonly allow: readonly string[]
  readonly observes: boolean
  readonly name: string
  /** Further entries and references, one in each item. */
  readonly entries: readonly string[]
  /** The ports that the host may connect to, such as `3000` or `53/udp`. */
  readonly ports: readonly string[]
  readonly hasServices: boolean
}

/** What the agent writes to the job's socket, as one line of JSON for each. */
export interface JobEvent {
  /** The first denial of a destination. */
  readonly denied: ReportLine
}

/** An item of `GET /jobs`. */
export interface RunningJob {
  readonly name: string
  /** The name of the stored list with the job's own entries. */
  readonly list: string
}

/** The response of `POST /jobs/start`. */
export interface StartedJob {
  /** The id of the network. */
  readonly network: string
  readonly dns: string
  /** The paths on the host that give control of Docker or the agent. */
  readonly controlPaths: readonly string[]
  /** The address at which the job reaches the host. */
  readonly gateway: string
  /** The allowed entries, including those of stored lists. */
  readonly entries: readonly string[]
  /** The entries that protect or allow less than they seem to. */
  readonly warnings: readonly string[]
}

/** The response of `POST /jobs/end`. */
export interface EndedJob {
  /** Absent if no container has joined the network. */
  readonly report?: RunReport | undefined
  /** The reason why the container or the network still exists. The agent keeps trying to remove them. */
  readonly cleanupFailure?: string | undefined
}

/** The handlers of the routes. */
export interface JobSource {
  list(): Promise<readonly RunningJob[]>
  start(request: JobRequest): Promise<StartedJob>
  end(id: string, network: string): Promise<EndedJob>
}

/** Adds the routes. */
export function jobRoutes(source: JobSource): Routes {
  return (app) => {
    app.get('/jobs', (_, response) => respond(response, source.list()))
    app.post('/jobs/start', ...jsonBody, async ({ body }, response) => {
      response.json(await source.start(readRequest('run', requests.startJob, body)))
    })
    app.post('/jobs/end', ...jsonBody, async ({ body }, response) => {
      const { id, network } = readRequest('run', requests.endJob, body)
      response.json(await source.end(id, network))
    })
  }
}
