/** A client of the OVSDB management protocol, RFC 7047, over a connection that either side has opened. */

import type { Duplex } from 'node:stream'
import { errorMessage } from '../values/error.ts'
import { VtepError } from './error.ts'
import { type JsonObject, JsonStream, objectOf } from './json-stream.ts'

/** The timeouts and the size limit of a connection. */
export interface OvsdbLimits {
  /** The idle time after which an echo request is sent. */
  readonly idleMs: number
  /** The response timeout. The connection is closed when it expires. */
  readonly responseMs: number
  /** The maximum size of a message and of the send queue, in bytes. */
  readonly sizeMax: number
}

const defaultLimits: OvsdbLimits = { idleMs: 5_000, responseMs: 20_000, sizeMax: 64 << 20 }

/** One operation of a transaction (RFC 7047, section 5.2). */
export interface Operation extends JsonObject {
  readonly op: 'insert' | 'update' | 'mutate' | 'select' | 'delete' | 'assert'
}

/** Receives the server's notifications: `update`, `locked` and `stolen`. */
export type Notify = (method: string, params: readonly unknown[]) => void

interface Call {
  readonly take: (result: unknown) => void
  readonly reject: (error: VtepError) => void
  readonly timer: NodeJS.Timeout
}

/** An OVSDB connection. */
export class Ovsdb {
  /** Resolves with the reason when the connection has ended. */
  readonly ended: Promise<VtepError>
  readonly #socket: Duplex
  readonly #notify: Notify
  readonly #limits: OvsdbLimits
  readonly #calls = new Map<unknown, Call>()
  readonly #idle: NodeJS.Timeout
  #nextId = 0
  #reason: VtepError | undefined
  #resolveEnded: (reason: VtepError) => void = () => {}

  constructor(socket: Duplex, notify: Notify, limits = defaultLimits) {
    this.#socket = socket
    this.#notify = notify
    this.#limits = limits
    this.ended = new Promise((resolve) => {
      this.#resolveEnded = resolve
    })
    // A failed echo closes the connection, which `ended` reports.
    this.#idle = setTimeout(() => this.call('echo', []).catch(() => {}), limits.idleMs)
    const stream = new JsonStream(limits.sizeMax)
    socket.on('data', (chunk: Buffer) => {
      this.#idle.refresh()
      try {
        for (const message of stream.take(chunk)) this.#receive(message)
      } catch (error) {
        this.close(errorMessage(error))
      }
    })
    socket.on('error', (error) => this.close(error.message))
    socket.on('close', () => this.close('the switch closed the connection'))
    socket.resume()
  }

  get isOpen(): boolean {
    return this.#reason === undefined
  }

  /**
   * Sends a request. Unlike the promise, `onResult` runs before any later message is read.
   * @throws VtepError code `REFUSED` with the server's error text, or `CONNECTION`
   */
  call(
    method: string,
    params: readonly unknown[],
    onResult?: (result: unknown) => void,
  ): Promise<unknown> {
    if (this.#reason !== undefined) return Promise.reject(this.#reason)
    return new Promise((resolve, reject) => {
      const id = this.#nextId++
      const { responseMs } = this.#limits
      const timer = setTimeout(
        () => this.close(`no response in ${responseMs / 1000} s`),
        responseMs,
      )
      const take = (result: unknown) => {
        resolve(result)
        onResult?.(result)
      }
      this.#calls.set(id, { take, reject, timer })
      this.#send({ method, params, id })
    })
  }

  /**
   * Runs operations atomically and returns their results.
   * @throws VtepError; after `CONNECTION`, the outcome is unknown
   */
  async transact(database: string, operations: readonly Operation[]): Promise<readonly unknown[]> {
    const results = await this.call('transact', [database, ...operations])
    if (!Array.isArray(results)) throw new VtepError('PROTOCOL', 'a transaction has no results')
    // A commit error follows the results of the operations (RFC 7047, section 4.1.3).
    const failure = results.find((result) => objectOf(result).error !== undefined)
    if (failure !== undefined) throw rejectionOf(failure)
    return results
  }

  /** Closes the connection, which rejects all pending calls and releases the lock. */
  close(reason = 'the connection is no longer needed'): void {
    if (this.#reason !== undefined) return
    this.#reason = new VtepError('CONNECTION', reason)
    clearTimeout(this.#idle)
    this.#socket.destroy()
    for (const { reject, timer } of this.#calls.values()) {
      clearTimeout(timer)
      reject(this.#reason)
    }
    this.#calls.clear()
    this.#resolveEnded(this.#reason)
  }

  #send(message: JsonObject): void {
    this.#socket.write(JSON.stringify(message))
    if (this.#socket.writableLength > this.#limits.sizeMax) this.close('the switch is not reading')
  }

  #receive({ id, method, params, result, error }: JsonObject): void {
    if (method === 'echo') this.#send({ result: params, error: null, id })
    else if (typeof method === 'string') this.#notify(method, Array.isArray(params) ? params : [])
    else {
      const call = this.#calls.get(id)
      this.#calls.delete(id)
      clearTimeout(call?.timer)
      if (error === null || error === undefined) call?.take(result)
      else call?.reject(rejectionOf(error))
    }
  }
}

function rejectionOf(failure: unknown): VtepError {
  const { error = failure, details } = objectOf(failure)
  const parts = [error, details].filter((part) => typeof part === 'string')
  return new VtepError('REFUSED', parts.join(': ') || 'unspecified error')
}
