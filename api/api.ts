/** The agent's HTTP API: the topology, the routes of the features, and the form of errors. */

import type { Express, NextFunction, Request, Response } from 'express'
import express from 'express'
import { type Names, replaceKnownIds } from '../names/names.ts'
import { InvalidObjectError, StoreError, TopologyError } from '../topology/error.ts'
import { errorMessage, hasCode, reportedElsewhere } from '../values/error.ts'
import { ApiError } from './error.ts'
import { readJsonBodies } from './json-body.ts'
import { createObjectsRouter } from './objects.ts'
import { limits as operationLimits } from './operation.ts'
import { inTime, jsonBody } from './routes.ts'
import { type FeatureRoutes, type TransactionDependencies, transactionsOf } from './transactions.ts'

/** The dependencies of the API. */
export interface ApiDependencies extends TransactionDependencies {
  /** The names of containers and networks. */
  readonly names: Names
  readonly routes: readonly FeatureRoutes[]
}

/** Creates the application of a started agent. */
export function createApi(dependencies: ApiDependencies): Express {
  const { names, routes } = dependencies
  const app = createApp()
  for (const add of routes) add(app, transactionsOf(dependencies))
  app.get('/names', (_, response) => {
    response.json(Object.fromEntries(names))
  })
  app.use('/v1/transaction', ...readJsonBodies(operationLimits.bodySizeMax))
  app.use('/v1', ...jsonBody, createObjectsRouter(dependencies))
  app.use((request) => {
    const what = `${request.method} ${request.path.slice(0, 80)}`
    throw new ApiError('NOT_FOUND', `no such resource: ${what}`)
  })
  sendErrors(app, names)
  return app
}

/**
 * Creates the application behind the sockets, which open before the store. Until `started` resolves, it responds to
 * `GET /status` with `startingStatus`, and all other requests wait.
 */
export function createFrontApi(started: Promise<Express>, startingStatus: () => unknown): Express {
  const app = createApp()
  let api: Express | undefined
  started.then((complete) => {
    api = complete
  }, reportedElsewhere)
  app.get('/status', (_, response, next) => {
    if (api === undefined) response.json(startingStatus())
    else next()
  })
  app.use(async (request, response, next) => {
    const target = api ?? (await inTime(started))
    target(request, response, next)
  })
  sendErrors(app, new Map())
  return app
}

function createApp(): Express {
  return express().disable('x-powered-by').disable('etag')
}

function sendErrors(app: Express, names: Names): void {
  app.use((error: unknown, _: Request, response: Response, next: NextFunction) => {
    if (response.headersSent) return next(error)
    // Unknown ids stay complete, so that the client can replace them with its aliases.
    const message = replaceKnownIds(errorMessage(error), names)
    const status = statusOf(error)
    const unnamed = status < 500 ? 'INVALID_REQUEST' : 'INTERNAL'
    const code = error instanceof Error && 'code' in error ? String(error.code) : unnamed
    const field = error instanceof InvalidObjectError ? { field: error.field } : {}
    response.status(status).json({ code, message, ...field, operation: response.locals.operation })
  })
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
  // The forwarding worker or Docker has stopped or is overloaded.
  if (hasCode(error, 'TIMEOUT', 'STOPPED', 'DOCKER_UNREACHABLE')) return 503
  const status = error instanceof Error && 'status' in error ? error.status : undefined
  return typeof status === 'number' && status >= 400 && status < 500 ? status : 500
}
