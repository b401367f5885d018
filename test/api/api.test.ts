/** Tests of the API's status, trace and repair routes and its error format. */

import { join } from 'node:path'
import test from 'ava'
import { createApi, createFrontApi } from '../../api/api.ts'
import { statusRoutes, traceRoutes } from '../../api/diagnostics.ts'
import { ApiError } from '../../api/error.ts'
import { listenOnSocket } from '../../api/socket.ts'
import { ForwardingError } from '../../core/worker/supervisor.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { dockerId, networkBody, startAgent } from '../driver/agent.ts'
import { send } from '../socket-request.ts'

function routesOf(trace: (port: string, packet: string) => Promise<unknown>) {
  return [
    statusRoutes(async () => ({ ready: true })),
    traceRoutes({ trace, path: trace, traces: async () => ({}), dpctl: async () => ({}) }),
  ]
}

test('status and trace requests reach their handlers', async (t) => {
  const { apiSocketPath: path } = await startAgent(t, {
    routes: routesOf(async (port, packet) => ({ text: `${port} ${packet}` })),
  })
  t.deepEqual(await send(path, 'GET', '/status'), { status: 200, body: { ready: true } })
  const trace = await send(path, 'POST', '/trace', { port: 'p', packet: 'icmp' })
  t.deepEqual(trace, { status: 200, body: { text: 'p icmp' } })
})

test('the topology can be read by kind and id', async (t) => {
  const { apiSocketPath: path, call } = await startAgent(t)
  const id = dockerId(1)
  await call('NetworkDriver.CreateNetwork', networkBody({ id, subnet: '10.1.0.0/24' }))
  const list = await send(path, 'GET', '/v1/bridge')
  t.deepEqual(list.body, [{ id, adminUp: true, mtu: 1500 }])
  t.deepEqual((await send(path, 'GET', `/v1/bridge/${id}`)).body, { id, adminUp: true, mtu: 1500 })
  t.is((await send(path, 'GET', `/v1/port/${encodeURIComponent(`${id}:router`)}`)).status, 200)
})

test('errors are JSON with a code and a message', async (t) => {
  const trace = async (port: string) => {
    if (port === 'stopped') throw new ForwardingError('STOPPED', 'the worker is not running')
    throw new ApiError('INVALID_REQUEST', 'port x not found; midonet status lists ports')
  }
  const { apiSocketPath: path } = await startAgent(t, { routes: routesOf(trace) })
  const cases = [
    ['GET', '/v1/router/none', undefined, 404, 'NOT_FOUND'],
    ['GET', '/v1/constructor', undefined, 404, 'NOT_FOUND'],
    ['DELETE', '/v1/router/none', undefined, 404, 'NOT_FOUND'],
    ['GET', '/%zz', undefined, 404, 'NOT_FOUND'],
    ['POST', '/trace', undefined, 400, 'INVALID_REQUEST'],
    ['POST', '/trace', '{"port":', 400, undefined],
    ['POST', '/trace', '{"port":1,"packet":""}', 400, 'INVALID_REQUEST'],
    ['POST', '/trace', '{"port":"x","packet":"y"}', 400, 'INVALID_REQUEST'],
    ['POST', '/trace', '{"port":"stopped","packet":"y"}', 503, 'STOPPED'],
    ['POST', '/trace', `"${'x'.repeat(1024 * 1024)}"`, 413, 'TOO_LARGE'],
  ] as const
  for (const [method, target, body, status, code] of cases) {
    const answer = await send(path, method, target, body)
    t.is(answer.status, status, `${method} ${target} ${body?.slice(0, 30)}`)
    t.is(typeof answer.body?.message, 'string')
    if (code !== undefined) t.is(answer.body?.code, code)
  }
})

test('an oversized body or transaction is rejected with its limit', async (t) => {
  const { apiSocketPath: path } = await startAgent(t)
  const padding = (mebibytes: number) => ({ name: 'x'.repeat(mebibytes * 2 ** 20) })
  for (const [target, limit] of [
    ['/v1/router', 1],
    ['/v1/transaction', 16],
  ] as const)
    t.deepEqual(await send(path, 'POST', target, padding(limit)), {
      status: 413,
      body: {
        code: 'TOO_LARGE',
        message: `the request body exceeds the limit of ${limit} MiB; send smaller requests`,
      },
    })
  const operations = Array(25_001).fill({ op: 'create', kind: 'chain', value: {} })
  const { body } = await send(path, 'POST', '/v1/transaction', { operations })
  t.regex(String(body?.message), /at most 25000 operations/)
})

test('a dry run of a transaction fails like the real request, and changes nothing', async (t) => {
  const { apiSocketPath: path, store } = await startAgent(t)
  const { revision } = store
  const chain = { op: 'create', kind: 'chain', value: { id: 'c' } }
  t.is((await send(path, 'POST', '/v1/transaction/check', { operations: [chain] })).status, 204)
  const body = { operations: [chain, { op: 'create', kind: 'chain', value: { name: 'é' } }] }
  const checked = await send(path, 'POST', '/v1/transaction/check', body)
  t.like(checked, { status: 400, body: { code: 'INVALID_OBJECT', field: 'name', operation: 1 } })
  t.deepEqual(await send(path, 'POST', '/v1/transaction', body), checked)
  t.is(store.revision, revision)
})

test('a failing status handler yields an error response', async (t) => {
  const status = async () => {
    throw new RangeError('no status')
  }
  const { apiSocketPath: path } = await startAgent(t, { routes: [statusRoutes(status)] })
  t.deepEqual(await send(path, 'GET', '/status'), {
    status: 500,
    body: { code: 'INTERNAL', message: 'no status' },
  })
})

test('POST /repair confirms a paused deletion', async (t) => {
  const deletionGuard = new DeletionGuard()
  const { apiSocketPath: path } = await startAgent(t, { deletionGuard })
  const nothing = await send(path, 'POST', '/repair', {})
  t.is(nothing.status, 404)
  t.regex(String(nothing.body?.message), /^no deletion is awaiting confirmation/)
  const most = { gone: 9, all: 10, cause: { code: 'store-endpoints-missing' } } as const
  t.false(deletionGuard.allows('docker', most))
  t.is((await send(path, 'POST', '/repair', { source: 'store' })).status, 404)
  t.is((await send(path, 'POST', '/repair', { source: 7 })).status, 400)
  t.false(deletionGuard.allows('docker', most))
  t.is((await send(path, 'POST', '/repair', { source: 'docker' })).status, 200)
  t.true(deletionGuard.allows('docker', most))
})

test('a starting agent returns its status at once, and other requests wait for the start', async (t) => {
  const { dir, store, scope } = await startAgent(t)
  let finish = () => {}
  const routes = routesOf(async () => ({}))
  const started = new Promise<void>((resolve) => {
    finish = resolve
  }).then(() => createApi({ store, names: new Map(), routes }))
  const path = join(dir, 'front.sock')
  scope.own(
    await listenOnSocket(
      path,
      createFrontApi(started, () => ({ ready: false })),
    ),
  )
  const waiting = send(path, 'POST', '/v1/chain', { id: 'c' })
  t.deepEqual((await send(path, 'GET', '/status')).body, { ready: false })
  finish()
  t.deepEqual(await waiting, { status: 201, body: { id: 'c' } })
  t.deepEqual((await send(path, 'GET', '/status')).body, { ready: true })
})
