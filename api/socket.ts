/**
 * A root-only Unix socket that is recreated if its file is deleted.
 *
 * The socket is bound in a private directory, restricted to root, and only then moved into place. It is
 * therefore never more widely accessible, and a stale socket is replaced atomically. A socket that has a
 * listener is never replaced.
 */

import {
  chmodSync,
  linkSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  renameSync,
  rmSync,
  type Stats,
  unlinkSync,
} from 'node:fs'
import { createServer, Server as HttpServer, type RequestListener } from 'node:http'
import { connect, type Server } from 'node:net'
import { dirname, join } from 'node:path'
import { errorMessage, hasCode } from '../values/error.ts'

/** The limits of the HTTP server. */
export const limits = {
  headerSizeMax: 16 * 1024,
  headersMs: 5_000,
  /** The time limit for receiving a request. The response has a separate deadline. */
  requestMs: 10_000,
  /**
   * The limit of both on a root-only socket. It exceeds the time for which Docker waits. A stall of the agent counts
   * against it, because Node.js checks the time before it reads a request that has arrived meanwhile.
   */
  trustedMs: 35_000,
  checkMs: 1_000,
  connectionsMax: 1024,
  probeMs: 2_000,
  closeMs: 2_000,
} as const

/** The socket cannot be opened. */
export class SocketError extends Error {
  override readonly name = 'SocketError'
  readonly code: 'IN_USE' | 'NOT_A_SOCKET' | 'FAILED'

  constructor(code: SocketError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

/** A listening socket. */
export interface SocketServer {
  readonly path: string
  /** Recreates the socket if its file has been deleted, and returns whether it did. @throws SocketError */
  restore(): Promise<boolean>
  close(): Promise<void>
}

interface Bound {
  readonly server: Server
  readonly stats: Stats
}

/** Serves HTTP on `path`, as `serveOnSocket` describes. @throws SocketError */
export function listenOnSocket(
  path: string,
  handler: RequestListener,
  requestMs: number = limits.trustedMs,
): Promise<SocketServer> {
  const options = {
    maxHeaderSize: limits.headerSizeMax,
    headersTimeout: requestMs,
    requestTimeout: requestMs,
    connectionsCheckingInterval: limits.checkMs,
  }
  return serveOnSocket(path, () => createServer(options, handler))
}

/**
 * Listens on `path` until it is closed. `create` also provides the server of a recreated socket.
 * Closing ends the connections of an HTTP server. For any other server, the caller must end them.
 * @throws SocketError
 */
export async function serveOnSocket(path: string, create: () => Server): Promise<SocketServer> {
  let bound = await bind(path, create())
  return {
    path,
    async restore() {
      if (inspect(path) !== undefined) return false
      const old = bound
      bound = await bind(path, create())
      void stop(old.server)
      return true
    },
    async close() {
      if (isSame(inspect(path), bound.stats)) unlinkSync(path)
      await stop(bound.server)
    },
  }
}

async function bind(path: string, server: Server): Promise<Bound> {
  let staging: string | undefined
  server.maxConnections = limits.connectionsMax
  try {
    mkdirSync(dirname(path), { recursive: true, mode: 0o755 })
    staging = mkdtempSync(join(dirname(path), '.midonet-'))
    const staged = join(staging, 's')
    await listen(server, staged)
    chmodSync(staged, 0o600)
    await place(staged, path)
    return { server, stats: lstatSync(path) }
  } catch (error) {
    server.close()
    if (error instanceof SocketError) throw error
    const reason = errorMessage(error)
    throw new SocketError('FAILED', `cannot listen on ${path}: ${reason}`, { cause: error })
  } finally {
    if (staging !== undefined) rmSync(staging, { recursive: true, force: true })
  }
}

function listen(server: Server, path: string): Promise<void> {
  return new Promise((resolve, reject) => {
    server.once('error', reject)
    server.listen({ path, backlog: limits.connectionsMax }, () => {
      server.off('error', reject)
      // A failure to accept, such as EMFILE, affects only one client.
      server.on('error', (error) => console.error(`midonet: warning: ${errorMessage(error)}`))
      resolve()
    })
  })
}

/** Moves a bound socket to its final path, unless another process is listening there. */
async function place(staged: string, path: string): Promise<void> {
  try {
    // link() fails if the path exists, so only one of two concurrently starting agents succeeds.
    linkSync(staged, path)
    return
  } catch (error) {
    if (!hasCode(error, 'EEXIST')) throw error
  }
  if (inspect(path)?.isSocket() === false)
    throw new SocketError('NOT_A_SOCKET', `${path} is not a socket; remove it and start again`)
  if (await isAlive(path))
    throw new SocketError('IN_USE', `another agent is listening on ${path}; stop it first`)
  renameSync(staged, path)
}

function isAlive(path: string): Promise<boolean> {
  return new Promise((resolve) => {
    const probe = connect(path)
    const end = (alive: boolean) => {
      probe.destroy()
      resolve(alive)
    }
    probe.once('connect', () => end(true))
    // A full backlog also indicates a listener.
    probe.once('error', (error) => end(hasCode(error, 'EAGAIN')))
    probe.setTimeout(limits.probeMs, () => end(true))
  })
}

function inspect(path: string): Stats | undefined {
  return lstatSync(path, { throwIfNoEntry: false })
}

function isSame(a: Stats | undefined, b: Stats): boolean {
  return a !== undefined && a.ino === b.ino && a.dev === b.dev
}

function stop(server: Server): Promise<void> {
  return new Promise((resolve) => {
    if (!(server instanceof HttpServer)) return void server.close(() => resolve())
    const timer = setTimeout(() => server.closeAllConnections(), limits.closeMs)
    server.close(() => {
      clearTimeout(timer)
      resolve()
    })
    server.closeIdleConnections()
  })
}
