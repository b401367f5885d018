/** The routes behind `midonet ps` and `midonet inspect`. */

import type { ContainerSummary, Inspected } from './inspect-view.ts'
import { readRequest, requests } from './request.ts'
import { type Routes, respond } from './routes.ts'

/** The object that `GET /inspect` describes. */
export type InspectRequest = ReturnType<typeof requests.inspect.parse>

/** The handlers of the routes. */
export interface InspectSource {
  /** Lists the containers of this host, or of all hosts. */
  containers(isAll: boolean): Promise<readonly ContainerSummary[]>
  /** @throws ApiError code `NOT_FOUND` for an unknown name, and `CONFLICT` for an ambiguous one */
  inspect(request: InspectRequest): Promise<Inspected>
  /** Lists the names that `inspect` accepts, for shell completion. */
  names(): readonly string[]
}

/** Adds the routes. */
export function inspectRoutes(source: InspectSource): Routes {
  return (app) => {
    app.get('/containers', (request, response) => {
      const { all } = readRequest('ps', requests.containers, request.query)
      return respond(response, source.containers(all === 'true'))
    })
    app.get('/inspect', (request, response) =>
      respond(response, source.inspect(readRequest('inspect', requests.inspect, request.query))),
    )
    app.get('/inspect/names', (_, response) => {
      response.json(source.names())
    })
  }
}
