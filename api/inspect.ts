/** The routes behind `midonet ps` and `midonet inspect`. */

import type {
  ContainerSummary,
  GroupSummary,
  Inspected,
  NetworkSummary,
  Selected,
} from './inspect-view.ts'
import { readRequest, requests } from './request.ts'
import { type Routes, respond } from './routes.ts'

/** The object that `GET /inspect` describes. */
export type InspectRequest = ReturnType<typeof requests.inspect.parse>

/** The response of `GET /inspect/objects`. */
export interface InspectedObjects {
  readonly networks: readonly (NetworkSummary & { readonly containers: number })[]
  readonly groups: readonly GroupSummary[]
}

/** The handlers of the routes. */
export interface InspectSource {
  /** Lists the containers of this host, or of all hosts. */
  containers(isAll: boolean): Promise<readonly ContainerSummary[]>
  /** @throws ApiError code `NOT_FOUND` for an unknown name, and `CONFLICT` for an ambiguous one */
  inspect(request: InspectRequest): Promise<Inspected>
  /** @throws ApiError code `NOT_FOUND` */
  resolve(name: string): Promise<Selected>
  /** Lists the networks and the security groups of the cluster. */
  objects(): Promise<InspectedObjects>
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
    app.get('/resolve', ({ query }, response) =>
      respond(response, source.resolve(readRequest('resolve', requests.resolve, query).name)),
    )
    app.get('/inspect/objects', (_, response) => respond(response, source.objects()))
    app.get('/inspect/names', (_, response) => {
      response.json(source.names())
    })
  }
}
