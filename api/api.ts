/** The routes of the agent's HTTP API: status, diagnostics, the console and the topology. */

import createDebug from 'debug'
import type { Express, NextFunction, Request, Response } from 'express'
import express from 'express'
import { errorMessage } from '../text/error.ts'
import { replaceKnownIds } from '../text/names.ts'
import { InvalidObjectError, StoreError, TopologyError } from '../topology/error.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { exportText } from '../topology/store/transfer.ts'
import { type ClusterSource, serveCluster } from './cluster.ts'
import { LoopbackConsole } from './console-loopback.ts'
import type { ConsoleView, Preview } from './console-view.ts'
import { ApiError, within } from './error.ts'
import { type HostCommands, serveHosts } from './hosts.ts'
import { type InspectRequest, type InspectSource, serveInspection } from './inspect.ts'
import type { FlowList, Inspected } from './inspect-view.ts'
import { readJsonBodies } from './json-body.ts'
import { createObjectsRouter, type DrainBefore } from './objects.ts'
import {
  type Operation,
  limits as operationLimits,
  readOperations,
  transactionSchema,
} from './operation.ts'
import { type PolicySource, servePolicies } from './policy.ts'
import { readRequest, requests } from './request.ts'

const log = createDebug('midonet:driver')

/** The size limits of requests and the time limit of a response. */
export const limits = {
  bodySizeMax: 1024 * 1024,
  /** Neutron sends the ids of all its objects in one request. */
  neutronSizeMax: 32 * 1024 * 1024,
  backupSizeMax: 64 * 1024 * 1024,
  responseMs: 14_000,
} as const

/** The handlers of the routes. A route without a handler returns an error. */
export interface ApiSettings {
  readonly store: Promise<Store>
  /** Resolves when the datapath and the gateway reflect a revision. */
  readonly settled?: (revision: Revision) => Promise<void>
  readonly drainBefore?: DrainBefore
  /** With `check`, the agent first compares Docker and the host with the store again. */
  readonly status: (options: { readonly check: boolean }) => Promise<unknown>
  readonly trace: (port: string, packet: string) => Promise<unknown>
  /** Traces a request from a source to a destination, and its reply. */
  readonly path?: ((from: string, to: string) => Promise<unknown>) | undefined
  /** Lists the allowed and denied traffic on this host. */
  readonly flows?: ((filter: FlowFilter) => Promise<FlowList>) | undefined
  /** Shows and suggests network policies. */
  readonly policy?: PolicySource | undefined
  /** Returns the traces of one trace request, or lists all trace requests. */
  readonly traces?: ((request: string | undefined) => Promise<unknown>) | undefined
  /** Runs a command of `midonet dpctl`. */
  readonly dpctl?:
    | ((command: Dpctl['command'], words: readonly string[]) => Promise<unknown>)
    | undefined
  /** Confirms the paused deletions of one source or all sources, and returns the affected sources. */
  readonly confirm?: ((source: string | undefined) => readonly string[]) | undefined
  /** Returns the names of containers and networks. */
  readonly names?: (() => ReadonlyMap<string, string>) | undefined
  /** Handles a CNI call within a time limit. Errors are part of the result. */
  readonly cni?: ((body: unknown) => Promise<unknown>) | undefined
  /** Handles a call from the Neutron plugin or `mm-ctl`. */
  readonly neutron?: ((call: string, body: unknown) => Promise<unknown>) | undefined
  /** Replaces the topology with a backup. */
  readonly restore?: ((text: string) => Promise<unknown>) | undefined
  /** Returns the cluster that MidoNet manages, as soon as the store is open. */
  readonly cluster?: (() => Promise<ClusterSource>) | undefined
  /** Removes and admits hosts. */
  readonly hosts?: HostCommands | undefined
  /** Replaces the host's WireGuard key. */
  readonly rotateKey?: (() => Promise<unknown>) | undefined
  /** Returns the console's backend, or undefined while the agent is starting. */
  readonly console?: (() => ConsoleSource | undefined) | undefined
  /** Lists the recorded events of this host. */
  readonly events?: ((query: EventsQuery) => Promise<unknown>) | undefined
  /** Returns the metrics in the Prometheus text format. */
  readonly metrics?: (() => Promise<string>) | undefined
}

interface ConsoleSource {
  readonly inspector: InspectSource
  view(known: string): Promise<ConsoleView>
  container(request: InspectRequest): Promise<Inspected>
  preview(operations: readonly Operation[]): Promise<Preview>
}

const timeoutMessage = 'the agent did not respond in time; check its log'

type Dpctl = ReturnType<typeof requests.dpctl.parse>
/** The filter of `GET /flows`. */
export type FlowFilter = ReturnType<typeof requests.flows.parse>

/** The query of `GET /events`. */
export type EventsQuery = ReturnType<typeof requests.events.parse>

/** Creates the express application. */
export function createApi(settings: ApiSettings): Express {
  const { store, settled, status, confirm, cni, neutron, names } = settings
  const app = express()
  app.disable('x-powered-by')
  app.disable('etag')
  const respond = async (response: Response, work: Promise<unknown>) => {
    response.json(await within(limits.responseMs, timeoutMessage, work))
  }
  app.post('/neutron/:call', ...readJsonBodies(limits.neutronSizeMax), (request, response) => {
    if (neutron === undefined) throw new ApiError('NOT_FOUND', 'the OpenStack API is not available')
    return respond(response, neutron(String(request.params.call), request.body))
  })
  serveBackups(app, settings, respond)
  if (settings.cluster !== undefined) serveCluster(app, settings.cluster, limits.backupSizeMax)
  app.use('/v1/transaction', ...readJsonBodies(operationLimits.bodySizeMax))
  app.use(...readJsonBodies(limits.bodySizeMax))
  app.get('/status', ({ query }, response) =>
    respond(response, status({ check: query.check === 'true' })),
  )
  serveForwarding(app, settings, respond)
  serveMonitoring(app, settings, respond)
  serveHosts(app, settings.hosts, respond)
  app.post('/repair', (request, response) => {
    const { source } = readRequest('repair', requests.repair, request.body)
    const sources = confirm?.(source) ?? []
    if (sources.length === 0) throw new ApiError('NOT_FOUND', nothingPaused(source))
    response.json({ text: `confirmed the deletions for ${sources.join(', ')}` })
  })
  app.post('/host-key/rotate', (_, response) => {
    if (settings.rotateKey === undefined) throw new ApiError('NOT_FOUND', 'this host has no key')
    return respond(response, settings.rotateKey())
  })
  app.get('/names', (_, response) => {
    response.json(Object.fromEntries(names?.() ?? []))
  })
  app.post('/cni', async (request, response) => {
    if (cni === undefined) throw new ApiError('NOT_FOUND', 'the CNI API is not available')
    response.json(await cni(request.body))
  })
  app.use('/v1', createObjectsRouter({ store, settled, drainBefore: settings.drainBefore }))
  app.use((request) => {
    const what = `${request.method} ${request.path.slice(0, 80)}`
    throw new ApiError('NOT_FOUND', `no such resource: ${what}`)
  })
  app.use((error: unknown, _: Request, response: Response, next: NextFunction) => {
    log('api: %s', error)
    if (response.headersSent) return next(error)
    const text = errorMessage(error)
    // Unknown ids stay complete, so that the client can replace them with its aliases.
    const message = replaceKnownIds(text, names?.() ?? new Map())
    const status = statusOf(error)
    const unnamed = status < 500 ? 'INVALID_REQUEST' : 'INTERNAL'
    const code = error instanceof Error && 'code' in error ? String(error.code) : unnamed
    const field = error instanceof InvalidObjectError ? { field: error.field } : {}
    response.status(status).json({ code, message, ...field, operation: response.locals.operation })
  })
  return app
}

/** Adds the routes for `midonet backup` and `midonet restore`. Backups contain secrets, so the routes are local. */
function serveBackups(
  app: Express,
  { store, settled, restore }: ApiSettings,
  respond: (response: Response, work: Promise<unknown>) => Promise<void>,
): void {
  app.use('/topology', (request, _, next) => {
    if (!request.secure) return next()
    throw new ApiError(
      'FORBIDDEN',
      "a backup contains secrets; run the command on the agent's host",
    )
  })
  app.get('/topology', (_, response) =>
    respond(
      response,
      store.then((opened) => ({ text: exportText(opened) })),
    ),
  )
  app.post('/topology', ...readJsonBodies(limits.backupSizeMax), async (request, response) => {
    if (restore === undefined) throw new ApiError('NOT_FOUND', 'a restore is not available')
    const result = await restore(readRequest('restore', requests.restore, request.body).text)
    // The restore is committed, so a slow datapath is not an error.
    const applied = settled?.((await store).revision) ?? Promise.resolve()
    await within(limits.responseMs, timeoutMessage, applied).catch(() => {})
    response.json(result)
  })
}

/** Adds the diagnostic routes, which call the forwarding worker. */
function serveForwarding(
  app: Express,
  { trace, path, flows, policy, traces, dpctl }: ApiSettings,
  respond: (response: Response, work: Promise<unknown>) => Promise<void>,
): void {
  app.post('/trace', (request, response) => {
    const { port, packet } = readRequest('trace', requests.trace, request.body)
    return respond(response, asInvalidRequest(trace(port, packet)))
  })
  app.post('/path', (request, response) => {
    const { from, to } = readRequest('path', requests.path, request.body)
    if (path === undefined) throw new ApiError('NOT_FOUND', 'forwarding is not running')
    return respond(response, asInvalidRequest(path(from, to)))
  })
  app.get('/flows', (request, response) => {
    const filter = readRequest('flows', requests.flows, request.query)
    if (flows === undefined) throw new ApiError('NOT_FOUND', 'forwarding is not running')
    return respond(response, flows(filter))
  })
  const policies = () => {
    if (policy === undefined) throw new ApiError('NOT_FOUND', 'forwarding is not running')
    return policy
  }
  servePolicies(app, policies, respond)
  app.get(['/traces', '/traces/:id'], (request, response) => {
    if (traces === undefined) throw new ApiError('NOT_FOUND', 'forwarding is not running')
    const id: unknown = request.params.id
    return respond(response, asInvalidRequest(traces(typeof id === 'string' ? id : undefined)))
  })
  app.post('/dpctl', (request, response) => {
    const { command, words } = readRequest('dpctl', requests.dpctl, request.body)
    if (dpctl === undefined) throw new ApiError('NOT_FOUND', 'forwarding is not running')
    return respond(response, asInvalidRequest(dpctl(command, words)))
  })
}

/** Adds the routes for the console, the events and Prometheus. */
function serveMonitoring(
  app: Express,
  settings: ApiSettings,
  respond: (response: Response, work: Promise<unknown>) => Promise<void>,
): void {
  const loopback = new LoopbackConsole(app)
  const source = () => {
    const found = settings.console?.()
    if (found === undefined) throw new ApiError('BUSY', 'the agent is starting; try again')
    return found
  }
  app.post('/console', async (request, response) => {
    if (request.secure)
      throw new ApiError(
        'FORBIDDEN',
        'this address already serves the console; open it in a browser',
      )
    const { port } = readRequest('console', requests.console, request.body)
    response.json({ url: await loopback.open(port) })
  })
  app.get('/console/view', (request, response) =>
    respond(response, source().view(String(request.query.known))),
  )
  app.get('/console/container', (request, response) =>
    respond(
      response,
      source().container(readRequest('container', requests.inspect, request.query)),
    ),
  )
  serveInspection(app, () => source().inspector, respond)
  app.post('/console/preview', (request, response) => {
    const body = readRequest('preview', transactionSchema, request.body)
    return respond(response, source().preview(readOperations(body)))
  })
  app.get('/events', (request, response) => {
    const query = readRequest('events', requests.events, request.query)
    if (settings.events === undefined) throw new ApiError('NOT_FOUND', 'events are not available')
    return respond(response, asInvalidRequest(settings.events(query)))
  })
  app.get('/metrics', async (_, response) => {
    if (settings.metrics === undefined) throw new ApiError('NOT_FOUND', 'metrics are not available')
    const text = await within(limits.responseMs, timeoutMessage, settings.metrics())
    response.type('text/plain; version=0.0.4').send(text)
  })
}

function nothingPaused(source: string | undefined): string {
  const whose = source === undefined ? '' : ` for ${source}`
  return `no deletion${whose} is awaiting confirmation; see midonet status`
}

/** Reports any failure of `work` as an invalid request, because these handlers fail on the user's input. */
async function asInvalidRequest(work: Promise<unknown>): Promise<unknown> {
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
  TOO_LARGE: 413,
  TIMEOUT: 503,
  BUSY: 503,
}

function statusOf(error: unknown): number {
  if (error instanceof ApiError) return statuses[error.code] ?? 500
  if (error instanceof InvalidObjectError) return 400
  if (error instanceof TopologyError) return error.code === 'INVALID' ? 400 : 409
  if (error instanceof StoreError) return error.code === 'TOO_LARGE' ? 413 : 503
  const status = error instanceof Error && 'status' in error ? error.status : undefined
  return typeof status === 'number' && status >= 400 && status < 500 ? status : 500
}
