/** The agent's own API on a unix socket for root: status, traces, and the topology. */

import createDebug from 'debug'
import type { Express, NextFunction, Request, Response } from 'express'
import express from 'express'
import { errorMessage } from '../text/error.ts'
import { replaceKnownIds } from '../text/names.ts'
import { InvalidObjectError, StoreError, TopologyError } from '../topology/error.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { exportText } from '../topology/store/transfer.ts'
import { LoopbackConsole } from './console-loopback.ts'
import type { ConsoleView, Preview } from './console-view.ts'
import { ApiError, within } from './error.ts'
import { readJsonBodies } from './json-body.ts'
import { createObjectsRouter } from './objects.ts'
import { type Operation, readOperations, transactionSchema } from './operation.ts'
import { readRequest, requests } from './request.ts'

const log = createDebug('midonet:driver')

export const limits = {
  bodySizeMax: 1024 * 1024,
  /** Neutron tells the ids of all its objects at once. */
  neutronSizeMax: 32 * 1024 * 1024,
  answerMs: 14_000,
} as const

export interface ApiSettings {
  readonly store: Promise<Store>
  /** Resolves when datapath and gateway reflect a revision. */
  readonly settled?: (revision: Revision) => Promise<void>
  readonly status: () => Promise<unknown>
  readonly trace: (port: string, packet: string) => Promise<unknown>
  /** The way between two names, and back. */
  readonly path?: ((from: string, to: string) => Promise<unknown>) | undefined
  /** Who talks to whom on this host, and who is refused. */
  readonly flows?: ((filter: FlowFilter) => Promise<unknown>) | undefined
  /** What trace requests have told: the one named, or how all stand. */
  readonly traces?: ((request: string | undefined) => Promise<unknown>) | undefined
  /** Does a command of `midonet dpctl`. */
  readonly dpctl?:
    | ((command: Dpctl['command'], words: readonly string[]) => Promise<unknown>)
    | undefined
  /** Lets held removals go on, of one source or of all; returns the sources that were held. */
  readonly confirm?: ((source: string | undefined) => readonly string[]) | undefined
  /** Docker's names of containers and networks, by endpoint's and network's id. */
  readonly names?: (() => ReadonlyMap<string, string>) | undefined
  /** Answers a call of CNI, in bounded time, refusals included. */
  readonly cni?: ((body: unknown) => Promise<unknown>) | undefined
  /** Answers a call of Neutron's plugin, or of `mm-ctl`. */
  readonly neutron?: ((call: string, body: unknown) => Promise<unknown>) | undefined
  /** What answers the console's page; undefined while the agent starts. */
  readonly console?: (() => ConsoleSource | undefined) | undefined
  /** In Prometheus's text format. */
  readonly metrics?: (() => Promise<string>) | undefined
}

interface ConsoleSource {
  view(known: string): Promise<ConsoleView>
  preview(operations: readonly Operation[]): Promise<Preview>
}

const late = 'the agent did not answer in time; see its log'

type Dpctl = ReturnType<typeof requests.dpctl.parse>
/** What of the traffic is asked for: names, addresses, a port. */
export type FlowFilter = ReturnType<typeof requests.flows.parse>

/** The express application for the agent's socket. */
export function createApi(settings: ApiSettings): Express {
  const { store, settled, status, confirm, cni, neutron, names } = settings
  const app = express()
  app.disable('x-powered-by')
  app.disable('etag')
  const answer = async (response: Response, work: Promise<unknown>) => {
    response.json(await within(limits.answerMs, late, work))
  }
  app.post('/neutron/:call', ...readJsonBodies(limits.neutronSizeMax), (request, response) => {
    if (neutron === undefined) throw new ApiError('NOT_FOUND', 'no cloud is served here')
    return answer(response, neutron(String(request.params.call), request.body))
  })
  app.use(...readJsonBodies(limits.bodySizeMax))
  app.get('/status', (_, response) => answer(response, status()))
  // All of one revision, secrets too, for `midonet store export` beside a running agent.
  app.get('/topology', (request, response) => {
    if (request.secure)
      throw new ApiError('FORBIDDEN', 'the whole topology holds secrets; ask on the host itself')
    return answer(
      response,
      store.then((opened) => ({ text: exportText(opened) })),
    )
  })
  serveForwarding(app, settings, answer)
  serveScreens(app, settings, answer)
  app.post('/repair', (request, response) => {
    const { source } = readRequest('repair', requests.repair, request.body)
    const sources = confirm?.(source) ?? []
    if (sources.length === 0) throw new ApiError('NOT_FOUND', nothingHeld(source))
    response.json({ text: `${sources.join(', ')}: what is gone there will be removed` })
  })
  app.get('/names', (_, response) => {
    response.json(Object.fromEntries(names?.() ?? []))
  })
  app.post('/cni', async (request, response) => {
    if (cni === undefined) throw new ApiError('NOT_FOUND', 'no containers are attached here')
    response.json(await cni(request.body))
  })
  app.use('/v1', createObjectsRouter({ store, settled }))
  app.use((request) => {
    const what = `${request.method} ${request.path.slice(0, 80)}`
    throw new ApiError('NOT_FOUND', `no such resource: ${what}`)
  })
  app.use((error: unknown, _: Request, response: Response, next: NextFunction) => {
    log('api: %s', error)
    if (response.headersSent) return next(error)
    const text = errorMessage(error)
    // What has no name its client may know by another.
    const message = replaceKnownIds(text, names?.() ?? new Map())
    const status = statusOf(error)
    const unnamed = status < 500 ? 'INVALID_REQUEST' : 'INTERNAL'
    const code = error instanceof Error && 'code' in error ? String(error.code) : unnamed
    const field = error instanceof InvalidObjectError ? { field: error.field } : {}
    response.status(status).json({ code, message, ...field })
  })
  return app
}

/** What the forwarding side is asked. */
function serveForwarding(
  app: Express,
  { trace, path, flows, traces, dpctl }: ApiSettings,
  answer: (response: Response, work: Promise<unknown>) => Promise<void>,
): void {
  app.post('/trace', (request, response) => {
    const { port, packet } = readRequest('trace', requests.trace, request.body)
    return answer(response, refusing(trace(port, packet)))
  })
  app.post('/path', (request, response) => {
    const { from, to } = readRequest('path', requests.path, request.body)
    if (path === undefined) throw new ApiError('NOT_FOUND', 'no forwarding runs here')
    return answer(response, refusing(path(from, to)))
  })
  app.get('/flows', (request, response) => {
    const filter = readRequest('flows', requests.flows, request.query)
    if (flows === undefined) throw new ApiError('NOT_FOUND', 'no forwarding runs here')
    return answer(response, flows(filter))
  })
  app.get(['/traces', '/traces/:id'], (request, response) => {
    if (traces === undefined) throw new ApiError('NOT_FOUND', 'no forwarding runs here')
    const id: unknown = request.params.id
    return answer(response, refusing(traces(typeof id === 'string' ? id : undefined)))
  })
  app.post('/dpctl', (request, response) => {
    const { command, words } = readRequest('dpctl', requests.dpctl, request.body)
    if (dpctl === undefined) throw new ApiError('NOT_FOUND', 'no datapath runs here')
    return answer(response, refusing(dpctl(command, words)))
  })
}

/** What the console and Prometheus ask. */
function serveScreens(
  app: Express,
  settings: ApiSettings,
  answer: (response: Response, work: Promise<unknown>) => Promise<void>,
): void {
  const loopback = new LoopbackConsole(app)
  const source = () => {
    const found = settings.console?.()
    if (found === undefined) throw new ApiError('BUSY', 'the agent is starting; try again')
    return found
  }
  app.post('/console', async (request, response) => {
    if (request.secure) throw new ApiError('FORBIDDEN', 'the console is at this address already')
    const { port } = readRequest('console', requests.console, request.body)
    response.json({ url: await loopback.open(port) })
  })
  app.get('/console/view', (request, response) =>
    answer(response, source().view(String(request.query.known))),
  )
  app.post('/console/preview', (request, response) => {
    const body = readRequest('preview', transactionSchema, request.body)
    return answer(response, source().preview(readOperations(body)))
  })
  app.get('/metrics', async (_, response) => {
    if (settings.metrics === undefined) throw new ApiError('NOT_FOUND', 'nothing is measured here')
    const text = await within(limits.answerMs, late, settings.metrics())
    response.type('text/plain; version=0.0.4').send(text)
  })
}

function nothingHeld(source: string | undefined): string {
  const whose = source === undefined ? '' : ` of ${source}`
  return `no removal${whose} waits for a word; midonet status shows those that do`
}

/** Such work is refused for what was asked, not for a fault of ours. */
async function refusing(work: Promise<unknown>): Promise<unknown> {
  try {
    return await work
  } catch (error) {
    const message = errorMessage(error)
    throw new ApiError('INVALID_REQUEST', message, { cause: error })
  }
}

const statuses: Partial<Record<ApiError['code'], number>> = {
  INVALID_REQUEST: 400,
  UNAUTHORIZED: 401,
  FORBIDDEN: 403,
  NOT_FOUND: 404,
  CONFLICT: 409,
  PRECONDITION_FAILED: 412,
  TIMEOUT: 503,
  BUSY: 503,
}

function statusOf(error: unknown): number {
  if (error instanceof ApiError) return statuses[error.code] ?? 500
  if (error instanceof InvalidObjectError) return 400
  if (error instanceof TopologyError) return error.code === 'INVALID' ? 400 : 409
  if (error instanceof StoreError) return 503
  const status = error instanceof Error && 'status' in error ? error.status : undefined
  return typeof status === 'number' && status >= 400 && status < 500 ? status : 500
}
