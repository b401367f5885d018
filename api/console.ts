/** The routes of the web console. */
import type { Reader } from '../topology/store/store.ts'
import { LoopbackConsole } from './console-loopback.ts'
import type {
  ConsoleView,
  Outcome,
  PolicyPage,
  PolicyPageRequest,
  Preview,
  Promised,
} from './console-view.ts'
import { ApiError } from './error.ts'
import type { InspectRequest } from './inspect.ts'
import type { Inspected } from './inspect-view.ts'
import { type Operation, readKind, readOperations, transactionSchema } from './operation.ts'
import { readRequest, requests } from './request.ts'
import { jsonBody, respond } from './routes.ts'
import type { FeatureRoutes } from './transactions.ts'

/** The backend of the console. */
export interface ConsoleSource {
  view(known: string, isReadOnly: boolean): Promise<ConsoleView>
  container(request: InspectRequest): Promise<Inspected>
  policies(request: PolicyPageRequest): Promise<PolicyPage>
  /** `check` validates the operations in the same way as their commit. */
  preview(operations: readonly Operation[], check: () => Promise<void>): Promise<Preview>
  apply(
    operations: readonly Operation[],
    promised: Promised,
    commit: (guard: (reader: Reader) => void) => Promise<unknown>,
  ): Promise<Outcome>
}

export function consoleRoutes(source: ConsoleSource): FeatureRoutes {
  return (app, transactions) => {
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
      respond(response, source.view(String(query.known), response.locals.scope === 'read')),
    )
    app.get('/console/container', ({ query }, response) =>
      respond(response, source.container(readRequest('container', requests.inspect, query))),
    )
    app.post('/console/policies', ...jsonBody, ({ body }, response) =>
      respond(response, source.policies(readRequest('policies', requests.policyPage, body))),
    )
    app.post('/console/preview', ...jsonBody, (request, response) => {
      const operations = readOperations(readRequest('preview', transactionSchema, request.body))
      const check = () => transactions.check(operations, response)
      return respond(response, source.preview(operations, check))
    })
    app.post('/console/apply', ...jsonBody, (request, response) => {
      const { promised, ...body } = readRequest('apply', requests.apply, request.body)
      const operations = readOperations(body)
      const edited = promised.edited.map(({ kind, id }) => ({ kind: readKind(kind), id }))
      const outcome = source.apply(operations, { ...promised, edited }, (guard) =>
        transactions.commit(operations, response, guard),
      )
      return respond(response, outcome)
    })
  }
}
