/**
 * The REST API of the topology. Each object kind is a collection.
 *
 *   GET    /v1/KIND?FIELD=VALUE&limit=&after=   list one page; the Link header points to the next
 *   POST   /v1/KIND                             create; returns 201 and Location
 *   GET    /v1/KIND/ID                          read, with an ETag
 *   PUT    /v1/KIND/ID                          replace or create (If-Match, If-None-Match)
 *   PATCH  /v1/KIND/ID                          change fields (JSON Merge Patch, RFC 7396)
 *   DELETE /v1/KIND/ID?cascade=true             delete, optionally with dependent objects
 *   GET    /v1/KIND/ID/KIND2                    list the objects of KIND2 that refer to this one
 *   POST   /v1/transaction                      apply several changes atomically
 *   POST   /v1/transaction/check                validate a transaction without applying it
 *   GET    /v1/watch?kind=A,B&list=true         stream changes (see watch.ts)
 *   GET    /v1/openapi.json                     return the OpenAPI document
 */

import { randomUUID } from 'node:crypto'
import { type Request, type Response, Router } from 'express'
import { listComplete } from '../topology/address-group.ts'
import { type Kind, kinds, type ObjectOf } from '../topology/model.ts'
import { referencesOf } from '../topology/references.ts'
import type { Entry, Store } from '../topology/store/store.ts'
import { ApiError } from './error.ts'
import { etagOf, matchesTags, type Precondition } from './etag.ts'
import { getExpanded } from './expand.ts'
import { describeApi } from './openapi.ts'
import {
  type Operation,
  type OperationResult,
  limits as operationLimits,
  readKind,
  readOperations,
  transactionSchema,
} from './operation.ts'
import { pageOf, readListQuery } from './query.ts'
import { readRequest } from './request.ts'
import { redact, redactAll } from './secret.ts'
import { type TransactionDependencies, transactionsOf } from './transactions.ts'
import { Watchers } from './watch.ts'

/** Creates the router for `/v1`. */
export function createObjectsRouter(dependencies: TransactionDependencies): Router {
  const { store, settled } = dependencies
  const router = Router({ caseSensitive: true, strict: true })
  const { commit, check } = transactionsOf(dependencies)
  const watchers = new Watchers(store, settled)

  router.get('/', (_, response) => {
    response.json({ kinds, operationsMax: operationsMaxOf(store) })
  })
  router.get('/openapi.json', (_, response) => {
    response.json(describeApi())
  })
  router.get('/watch', (request, response) => watchers.serve(request, response))
  router.post('/transaction', async (request, response) => {
    const { done, revision } = await commit(readTransaction(request), response)
    response.json({ revision, results: done.map(({ created: _, ...result }) => result) })
  })
  router.post('/transaction/check', async (request, response) => {
    await check(readTransaction(request), response)
    response.status(204).end()
  })
  router.get('/:kind', async (request, response) => {
    const kind = readKind(request.params.kind)
    sendPage(request, response, redactAll(kind, listComplete(store, kind)))
  })
  router.post('/:kind', async (request, response) => {
    const value = readBody(request)
    const inside = Object.getOwnPropertyDescriptor(value, 'id')?.value
    const id = typeof inside === 'string' ? inside : randomUUID()
    const operation = operationOf('create', readKind(request.params.kind), id, request)
    sendDone(response, (await commit([{ ...operation, value }], response)).done[0])
  })
  router.get('/:kind/:id', async (request, response) => {
    const value = find(store, readKind(request.params.kind), request.params.id)
    response.set('ETag', etagOf(value))
    if (matchesTags(request.headers['if-none-match'] ?? '', value)) response.status(304).end()
    else response.json(value)
  })
  router.get('/:kind/:id/:part', async (request, response) => {
    const kind = readKind(request.params.kind)
    const part = readKind(request.params.part)
    find(store, kind, request.params.id)
    sendPage(request, response, usersOf(store, kind, request.params.id, part))
  })
  for (const op of ['put', 'patch'] as const)
    router[op]('/:kind/:id', async (request, response) => {
      const { kind, id } = request.params
      const operation = operationOf(op, readKind(kind), id, request)
      const value = readBody(request)
      sendDone(response, (await commit([{ ...operation, value }], response)).done[0])
    })
  router.delete('/:kind/:id', async (request, response) => {
    const { kind, id } = request.params
    const operation = operationOf('delete', readKind(kind), id, request)
    await commit([{ ...operation, cascade: request.query.cascade === 'true' }], response)
    response.status(204).end()
  })
  return router
}

function operationsMaxOf({ changesMax = Infinity }: Store): number {
  return Math.min(operationLimits.operationsMax, changesMax)
}

function readTransaction({ body }: Request): readonly Operation[] {
  return readOperations(readRequest('transaction', transactionSchema, body))
}

function operationOf(op: Operation['op'], kind: Kind, id: string, request: Request): Operation {
  const precondition: Precondition = {
    ifMatch: request.headers['if-match'],
    ifNoneMatch: request.headers['if-none-match'],
  }
  return { op, kind, id, precondition }
}

function readBody({ body }: Request): object {
  if (typeof body === 'object' && body !== null && !Array.isArray(body)) return body
  throw new ApiError('INVALID_REQUEST', 'the body must be a JSON object')
}

function find(store: Store, kind: Kind, id: string): ObjectOf<Kind> {
  const value = getExpanded(store, kind, id)
  if (value !== undefined) return redact(kind, value)
  throw new ApiError('NOT_FOUND', `${kind} ${id.slice(0, 192)} not found`)
}

/** Returns the objects of kind `part` that refer to an object. */
function usersOf(store: Store, kind: Kind, id: string, part: Kind): readonly ObjectOf<Kind>[] {
  return redactAll(part, store.list(part)).filter((value) => {
    // The type checker cannot see that the kind and the value match.
    const entry = { kind: part, id: value.id, value } as Entry
    return referencesOf(entry).some((reference) => reference.kind === kind && reference.id === id)
  })
}

function sendPage(request: Request, response: Response, list: readonly ObjectOf<Kind>[]): void {
  const query = readListQuery(request.query)
  const { items, next } = pageOf(list, query)
  if (next !== undefined) {
    const url = new URL(request.originalUrl, 'http://agent')
    url.searchParams.set('after', next)
    response.set('Link', `<${url.pathname}${url.search}>; rel="next"`)
  }
  response.json(items)
}

function sendDone(response: Response, done: OperationResult | undefined): void {
  if (done?.value === undefined) throw new ApiError('NOT_FOUND', 'the object no longer exists')
  response.set('ETag', etagOf(done.value))
  if (done.created) response.status(201).location(`/v1/${done.kind}/${encodeURIComponent(done.id)}`)
  response.json(done.value)
}
