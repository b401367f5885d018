/** The routes behind `midonet status`, `trace`, `flows`, `dpctl` and `events`, and the metrics. */
import type { FlowList } from './inspect-view.ts'
import { readRequest, requests } from './request.ts'
import { inTime, jsonBody, type Routes, respond } from './routes.ts'

/** The filter of `GET /flows`. */
export type FlowFilter = ReturnType<typeof requests.flows.parse>

/** The query of `GET /events`. */
export type EventsQuery = ReturnType<typeof requests.events.parse>

type DpctlCommand = ReturnType<typeof requests.dpctl.parse>['command']

/** The handlers that call the forwarding worker. An invalid input is an `ApiError` with the code `INVALID_REQUEST`. */
export interface TraceSource {
  trace(port: string, packet: string): Promise<unknown>
  /** Traces a request from a source to a destination, and its reply. */
  path(from: string, to: string): Promise<unknown>
  /** Returns the traces of one trace request, or lists all trace requests. */
  traces(request: string | undefined): Promise<unknown>
  dpctl(command: DpctlCommand, words: readonly string[]): Promise<unknown>
}

/** The query of `GET /status`. */
export interface StatusQuery {
  /** The agent first compares Docker and the host with the store again. */
  readonly check?: boolean
  /** The networks, endpoints and uplinks of other hosts are left out. */
  readonly local?: boolean
}

export function statusRoutes(status: (query: StatusQuery) => Promise<unknown>): Routes {
  return (app) =>
    app.get('/status', ({ query }, response) =>
      respond(response, status({ check: query.check === 'true', local: query.local === 'true' })),
    )
}

/** `metrics` returns the Prometheus text format. */
export function metricsRoutes(metrics: () => Promise<string>): Routes {
  return (app) =>
    app.get('/metrics', async (_, response) => {
      response.type('text/plain; version=0.0.4').send(await inTime(metrics()))
    })
}

export function traceRoutes(source: TraceSource): Routes {
  return (app) => {
    app.post('/trace', ...jsonBody, ({ body }, response) => {
      const { port, packet } = readRequest('trace', requests.trace, body)
      return respond(response, source.trace(port, packet))
    })
    app.post('/path', ...jsonBody, ({ body }, response) => {
      const { from, to } = readRequest('path', requests.path, body)
      return respond(response, source.path(from, to))
    })
    app.get(['/traces', '/traces/:id'], (request, response) => {
      const id: unknown = request.params.id
      return respond(response, source.traces(typeof id === 'string' ? id : undefined))
    })
    app.post('/dpctl', ...jsonBody, ({ body }, response) => {
      const { command, words } = readRequest('dpctl', requests.dpctl, body)
      return respond(response, source.dpctl(command, words))
    })
  }
}

export function flowRoutes(flows: (filter: FlowFilter) => Promise<FlowList>): Routes {
  return (app) =>
    app.get('/flows', ({ query }, response) =>
      respond(response, flows(readRequest('flows', requests.flows, query))),
    )
}

export function eventRoutes(events: (query: EventsQuery) => Promise<unknown>): Routes {
  return (app) =>
    app.get('/events', ({ query }, response) =>
      respond(response, events(readRequest('events', requests.events, query))),
    )
}
