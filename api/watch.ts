/**
 * The stream of topology changes, as server-sent events (WHATWG HTML section 9.2).
 *
 *   id: 17                                             the revision
 *   event: change
 *   data: {"kind":"port","id":"p1","value":{…}}        without value: deleted
 *
 * With `?list=true`, the stream starts with all current objects, followed by a `listed` event. With
 * `?applied=true`, each change is sent after this host's datapath has applied it. A client that falls behind
 * is disconnected and may reconnect.
 */

import type { Request, Response } from 'express'
import { listComplete } from '../topology/address-group.ts'
import { type Kind, kinds, type ObjectOf } from '../topology/model.ts'
import type { ChangeBatch, Revision, Store } from '../topology/store/store.ts'
import { errorMessage } from '../values/error.ts'
import { ApiError } from './error.ts'
import { expandChanges } from './expand.ts'
import { readKind } from './operation.ts'
import { redact } from './secret.ts'

/** The limits of the streams. */
export const limits = {
  watchersMax: 64,
  /** The number of bytes that may be buffered for one client. */
  waitingSizeMax: 8 * 1024 * 1024,
  /** The interval of the keepalive comments, which detect dead connections. */
  keepaliveMs: 15_000,
} as const

/** The open streams of one API. */
export class Watchers {
  readonly #store: Store
  readonly #settled: ((revision: Revision) => Promise<void>) | undefined
  #count = 0

  constructor(store: Store, settled?: (revision: Revision) => Promise<void>) {
    this.#store = store
    this.#settled = settled
  }

  /** Streams changes until the client disconnects. @throws ApiError */
  async serve(request: Request, response: Response): Promise<void> {
    const { kind, list, applied } = request.query
    const wanted = typeof kind === 'string' ? kind.split(',').map(readKind) : undefined
    if (this.#count >= limits.watchersMax)
      throw new ApiError(
        'BUSY',
        `the limit of ${limits.watchersMax} watch streams is reached; try again later`,
      )
    this.#count++
    try {
      start(request, response)
      const settled = applied === 'true' ? this.#settled : undefined
      await stream(this.#store, response, {
        wanted: wanted && new Set(wanted),
        list: list === 'true',
        settled,
      })
    } finally {
      this.#count--
    }
  }
}

function start(request: Request, response: Response): void {
  // The request timeout does not apply to a stream.
  request.socket.setTimeout(0)
  response.writeHead(200, {
    'Content-Type': 'text/event-stream',
    'Cache-Control': 'no-store',
  })
  response.flushHeaders()
}

interface StreamSettings {
  readonly wanted: ReadonlySet<Kind> | undefined
  readonly list: boolean
  /** Each change is sent when this resolves. */
  readonly settled: ((revision: Revision) => Promise<void>) | undefined
}

function stream(
  store: Store,
  response: Response,
  { wanted, list, settled }: StreamSettings,
): Promise<void> {
  // The initial listing is exempt from the buffer limit.
  let waitingSizeMax = Number.POSITIVE_INFINITY
  const send = (text: string) => {
    if (response.writableLength > waitingSizeMax) response.destroy()
    else response.write(text)
  }
  const sendChange = (
    revision: number,
    kind: Kind,
    id: string,
    object: ObjectOf<Kind> | undefined,
  ) => {
    if (wanted?.has(kind) === false) return
    const value = object && redact(kind, object)
    send(`id: ${revision}\nevent: change\ndata: ${JSON.stringify({ kind, id, value })}\n\n`)
  }
  // Corking sends the listing in one write.
  response.cork()
  if (list) {
    for (const kind of wanted ?? kinds)
      for (const value of listComplete(store, kind))
        sendChange(store.revision, kind, value.id, value)
    send(`id: ${store.revision}\nevent: listed\ndata: {}\n\n`)
  } else send(`id: ${store.revision}\nevent: ready\ndata: {}\n\n`)
  response.uncork()
  waitingSizeMax = limits.waitingSizeMax + response.writableLength
  const sendBatch = ({ revision, changes }: ChangeBatch) => {
    try {
      for (const { kind, id, value } of expandChanges(store, changes))
        sendChange(revision, kind, id, value)
    } catch (error) {
      // The client has missed a change, and lists the objects again when it reconnects.
      response.destroy()
      console.error(`midonet: warning: a watch stream has failed: ${errorMessage(error)}`)
    }
  }
  let last = Promise.resolve()
  const stop = store.watch((batch) => {
    if (settled === undefined) return sendBatch(batch)
    // If the datapath does not apply a change in time, the client is disconnected like a slow one.
    const isApplied = settled(batch.revision).then(
      () => true,
      () => false,
    )
    last = last.then(async () => {
      if (await isApplied) sendBatch(batch)
      else response.destroy()
      // Flush now, so that the event precedes the response to the request that made the change.
      response.socket?.uncork()
    })
  })
  const keepalive = setInterval(() => send(':\n\n'), limits.keepaliveMs)
  return new Promise((resolve) => {
    const end = () => {
      stop()
      clearInterval(keepalive)
      resolve()
    }
    // The client may have disconnected while the agent was starting.
    if (response.closed) end()
    else response.once('close', end)
  })
}
