/**
 * Docker's plugin protocol: POST /<call> with a JSON request and a JSON response.
 *
 * Network calls report errors in `Err` and IPAM calls in `Error`, so both keys are always sent. A rejected
 * call returns status 200, which makes Docker show the message alone. An invalid body returns 400. After a
 * lost connection, Docker retries a call with an empty body, which also returns 400.
 */

import createDebug from 'debug'
import type { Express, NextFunction, Request, Response } from 'express'
import express from 'express'
import { type Names, replaceIds } from '../../names/names.ts'
import { orAfter } from '../../runtime/wait.ts'
import { errorMessage } from '../../values/error.ts'
import { DriverError, refusalOf, within } from '../error.ts'
import type { Call, CallContext } from './call.ts'

const log = createDebug('midonet:driver')

/** Size limits and timeouts of plugin calls. */
export const limits = {
  /** Each call lists every port that the image exposes: 26 bytes per port, or 2 MB for all ports. */
  bodySizeMax: 16 * 1024 * 1024,
  /** How long a call is delayed while the agent starts. With `callMs`, it is below Docker's timeout of 30 seconds. */
  startMs: 9_000,
  /** Every call then receives a response within this time. */
  callMs: 20_000,
  /** How much longer a call waits for the store to open. */
  readyMs: 5_000,
  callsMax: 1024,
} as const

/** A call that needed the store, with its duration. */
export interface TimedCall {
  readonly call: string
  readonly outcome: 'ok' | 'error'
  readonly seconds: number
}

/** The handlers of a plugin socket. */
export interface PluginCalls {
  /** Calls that need no store. `body` parses the request, and throws if it is not valid JSON. */
  readonly plain: Readonly<Record<string, (body: () => unknown) => object>>
  /** The handlers by call name, such as `NetworkDriver.Join`. */
  readonly calls: Readonly<Record<string, Call>>
  /** Calls that must not fail. They accept a missing body and return `{}` on any error. */
  readonly lenient: Readonly<Record<string, Call>>
}

/** The started driver, for which the calls wait. */
export interface StartedDriver {
  readonly context: CallContext
  /** The names of networks and containers, for error messages. */
  readonly names: Names
  /**
   * Resolves when the datapath is ready. Docker does not retry a container that fails to start at boot, so each of its
   * calls waits a while, instead of one call timing out on a busy host.
   */
  readonly starting: Promise<unknown>
  /** Receives the duration of each call that needed the store. */
  readonly timed: (call: TimedCall) => void
}

/** Overrides of `limits`, for tests. */
export type PluginLimits = Partial<Record<keyof typeof limits, number>>

const startingMessage = 'midonet is starting: its store is not open yet; try again in a moment'
const contentType = 'application/vnd.docker.plugins.v1.1+json'

/** Creates the Express application for a plugin socket. */
export function createPluginApp(
  { plain, calls, lenient }: PluginCalls,
  started: Promise<StartedDriver>,
  bounds: PluginLimits = {},
): Express {
  const { startMs: delayMs, callMs, readyMs, callsMax, bodySizeMax } = { ...limits, ...bounds }
  const app = createApp(bodySizeMax)
  let running = 0
  app.post('/:call', async (request, response) => {
    const name = request.params.call ?? ''
    const plainHandler = Object.hasOwn(plain, name) ? plain[name] : undefined
    if (plainHandler !== undefined)
      return respondWith(response, () => plainHandler(() => parseBody(name, request.body)))
    const isLenient = Object.hasOwn(lenient, name)
    const table = isLenient ? lenient : calls
    const work = Object.hasOwn(table, name) ? table[name] : undefined
    if (work === undefined)
      return sendError(response, 404, `midonet: unknown method ${name.slice(0, 80)}`)
    running++
    const startMs = performance.now()
    let outcome: TimedCall['outcome'] = 'ok'
    let driver: StartedDriver | undefined
    try {
      if (running > callsMax)
        throw new DriverError('BUSY', 'midonet: too many concurrent requests; try again')
      const body = isLenient ? tryBody(request.body) : parseBody(name, request.body)
      await orAfter(
        delayMs,
        started.then(({ starting }) => starting),
        undefined,
      )
      const perform = async () => {
        driver = await within(readyMs, startingMessage, started)
        return work(driver.context, body)
      }
      const timeoutMessage = `midonet: ${name} took longer than ${callMs / 1000} s; try again`
      const result = await within(callMs, timeoutMessage, perform())
      // Docker has given up on the call, for example while the agent was paused.
      if (!request.socket.writable) outcome = 'error'
      send(response, 200, result)
    } catch (error) {
      log('%s: %s', name, error)
      outcome = 'error'
      const message = isLenient ? errorMessage(error) : refusalOf(error)
      if (!isLenient)
        return sendError(response, statusOf(error), replaceIds(message, driver?.names ?? new Map()))
      driver?.context.warn(`${name} has failed, so its work waits for the next cleanup: ${message}`)
      send(response, 200, {})
    } finally {
      running--
      driver?.timed({ call: name, outcome, seconds: (performance.now() - startMs) / 1000 })
    }
  })
  app.use((request, response) => {
    sendError(
      response,
      404,
      `midonet: unknown method ${request.method} ${request.path.slice(0, 80)}`,
    )
  })
  app.use((error: unknown, _: Request, response: Response, next: NextFunction) => {
    if (response.headersSent) next(error)
    else sendError(response, httpStatus(error), `midonet: ${errorMessage(error)}`)
  })
  return app
}

function createApp(bodySizeMax: number): Express {
  const app = express().disable('x-powered-by').disable('etag')
  app.use((_, response, next) => {
    // After an agent restart, a reused connection would fail and Docker would retry without the body.
    response.set('Connection', 'close')
    next()
  })
  app.use(express.raw({ type: () => true, limit: bodySizeMax, inflate: false }))
  return app
}

function respondWith(response: Response, work: () => object): void {
  try {
    send(response, 200, work())
  } catch (error) {
    sendError(response, statusOf(error), errorMessage(error))
  }
}

/** Parses a JSON body. @throws DriverError code `INVALID_REQUEST` if the body is empty or invalid */
function parseBody(call: string, body: unknown): unknown {
  if (!Buffer.isBuffer(body) || body.length === 0)
    throw new DriverError(
      'INVALID_REQUEST',
      `midonet: ${call} arrived without a body (the connection to the agent was lost); try again`,
    )
  try {
    return JSON.parse(body.toString())
  } catch (error) {
    throw new DriverError('INVALID_REQUEST', `midonet: ${call}: the body is not valid JSON`, {
      cause: error,
    })
  }
}

function tryBody(body: unknown): unknown {
  try {
    return parseBody('', body)
  } catch {
    return undefined
  }
}

function statusOf(error: unknown): number {
  return error instanceof DriverError && error.code === 'INVALID_REQUEST' ? 400 : 200
}

/** Returns the HTTP status for an error of the body parser, such as 413 for an oversized body. */
function httpStatus(error: unknown): number {
  const status = error instanceof Error && 'status' in error ? error.status : undefined
  return typeof status === 'number' && status >= 400 && status < 500 ? status : 500
}

function sendError(response: Response, status: number, message: string): void {
  send(response, status, { Err: message, Error: message })
}

function send(response: Response, status: number, body: object): void {
  response.status(status).set('Content-Type', contentType).end(JSON.stringify(body))
}
