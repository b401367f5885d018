/** The routes of the web console. */
import { LoopbackConsole } from './console-loopback.ts'
import type { ConsoleView, PolicyPage, PolicyPageRequest, Preview } from './console-view.ts'
import { ApiError } from './error.ts'
import type { InspectRequest } from './inspect.ts'
import type { Inspected } from './inspect-view.ts'
import { type Operation, readOperations, transactionSchema } from './operation.ts'
import { readRequest, requests } from './request.ts'
import { jsonBody, type Routes, respond } from './routes.ts'

/** The backend of the console. */
export interface ConsoleSource {
  view(known: string): Promise<ConsoleView>
  container(request: InspectRequest): Promise<Inspected>
  policies(request: PolicyPageRequest): Promise<PolicyPage>
  preview(operations: readonly Operation[]): Promise<Preview>
}

export function consoleRoutes(source: ConsoleSource): Routes {
  return (app) => {
    const loopback = new LoopbackConsole(app)
    app.post('/console', ...jsonBody, async (request, response) => {
      if (request.secure)
        throw new ApiError(
          'FORBIDDEN',
          'this address already serves the console; open it in a browser',
        )
      const { port } = readRequest('console', requests.console, request.body)
      response.json({ url: await loopback.open(port) })
    })
    app.get('/console/view', ({ query }, response) =>
      respond(response, source.view(String(query.known))),
    )
    app.get('/console/container', ({ query }, response) =>
      respond(response, source.container(readRequest('container', requests.inspect, query))),
    )
    app.post('/console/policies', ...jsonBody, ({ body }, response) =>
      respond(response, source.policies(readRequest('policies', requests.policyPage, body))),
    )
    app.post('/console/preview', ...jsonBody, (request, response) => {
      const body = readRequest('preview', transactionSchema, request.body)
      return respond(response, source.preview(readOperations(body)))
    })
  }
}
