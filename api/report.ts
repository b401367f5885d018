/** The routes behind `midonet policy report`, and their response. */

import type { Source } from '../runtime/trigger.ts'
import type { Denial } from './plan.ts'
import { readRequest, requests } from './request.ts'
import { type Routes, respond } from './routes.ts'

/** The traffic of one run to one destination, or its lookups of one name. */
export interface ReportLine {
  /** `observed` means that only observe mode has let the traffic pass. */
  readonly verdict: 'allowed' | 'observed' | 'denied'
  /** The peer and port in the form of an entry, or the name of a lookup. Empty for all that did not fit. */
  readonly destination: string
  readonly count: number
  /** TCP has connections, and the other protocols have packets. */
  readonly unit: 'connections' | 'packets' | 'lookups'
  /**
   * Present if the start of the connections was read. With `seen`, the destination has the server name.
   * With `silent`, the client has sent nothing, as when a connection fails.
   */
  readonly serverName?: 'seen' | 'missing' | 'silent'
  /**
   * Present if the destination has only the name of a lookup: all names that the container has resolved to the address.
   * The traffic does not show which of them it was for, if any.
   */
  readonly dnsNames?: readonly string[]
  /** The entries that allow the traffic. An address can have several names, and then has an entry for each. */
  readonly entries: readonly string[]
  /** The service of a job that has sent the traffic. Absent for the job's own container. */
  readonly service?: string
  /** The reason for a denial that seems to match an entry. */
  readonly cause?: string
  /** The entry that would end a job's denial. Only the event of its first occurrence has it. */
  readonly offer?: Pick<Denial, 'entry' | 'lacksPort' | 'warning'> | undefined
  /** Set by `midonet run` for a denial that the job's file expects. */
  readonly isExpected?: true
}

/** The response of `GET /policy/report`. */
export interface RunReport {
  /** The name and the id of the container, or empty if its runtime has never reported them. */
  readonly container: string
  readonly id: string
  /** The times in ISO 8601. `ended` is absent while the container runs. */
  readonly started: string
  readonly ended?: string
  readonly hasDenials: boolean
  /** False if traffic may be missing. The notes give the reasons. */
  readonly isComplete: boolean
  readonly notes: readonly { readonly code: string; readonly message: string }[]
  readonly lines: readonly ReportLine[]
  /** The container's search domains, if it has any. A list needs no name that only they have produced. */
  readonly searchDomains?: readonly string[]
}

/** The handlers of the routes. */
export interface ReportSource {
  /** Returns the report of a container's latest run. @throws ApiError code `NOT_FOUND` */
  report(container: string): Promise<RunReport>
  /** Lists the containers that have a report, for shell completion. */
  reported(): readonly string[]
}

/** The source of the reports of jobs. */
export interface NetworkReports {
  /** Emits the first denial of each destination. */
  readonly jobDenials: Source<{ readonly job: string; readonly line: ReportLine }>
  /** Returns the report of a job's network, if a container has joined it. @throws ForwardingError */
  readonly reportOfNetwork: (id: string) => Promise<RunReport | undefined>
}

/** Adds the routes. */
export function reportRoutes(source: ReportSource): Routes {
  return (app) => {
    app.get('/policy/report', ({ query }, response) =>
      respond(response, source.report(readRequest('report', requests.report, query).container)),
    )
    app.get('/policy/reported', (_, response) => {
      response.json(source.reported())
    })
  }
}
