/** The route that changes the lists of a service's containers without recreating them. */
import { z } from 'zod'
import type { WrittenLists } from './plan.ts'
import { readRequest } from './request.ts'
import { jsonBody, type Routes, respond } from './routes.ts'

/** The body of `POST /policy/amend`. Without any list, the containers return to their labels. */
export interface AmendmentRequest extends WrittenLists {
  readonly project: string
  readonly service: string
}

/** Its response, which is sent when the lists are in force. */
export interface Amendment {
  /** The names of the service's containers on this host, including the stopped ones. */
  readonly containers: readonly string[]
}

const name = z.string().min(1, 'must not be empty').max(255)
const list = z.array(z.string().max(4096)).max(4096).exactOptional()
/** A misspelled direction would otherwise return the containers to their labels. */
const schema = z.strictObject({ project: name, service: name, ingress: list, egress: list })

/** Adds the route. `amend` resolves with the names of the containers. */
export function amendmentRoutes(
  amend: (request: AmendmentRequest) => Promise<readonly string[]>,
): Routes {
  return (app) => {
    app.post('/policy/amend', ...jsonBody, ({ body }, response) => {
      const done = amend(readRequest('amend', schema, body))
      return respond(
        response,
        done.then((containers): Amendment => ({ containers })),
      )
    })
  }
}
