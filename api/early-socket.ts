/**
 * A socket that accepts requests before the agent has loaded, and queues them.
 *
 * Loading the agent takes a second of CPU time, and much longer on a busy host. This module loads in a tenth
 * of that time.
 */
import type { RequestListener } from 'node:http'
import { listenOnSocket, type SocketServer } from './socket.ts'

/** A listening socket without a handler. */
export interface EarlySocket extends SocketServer {
  readonly path: string
  /** Passes the queued and all later requests to `handler`. `report` receives repairs of the socket file. */
  serve(handler: RequestListener, report: (what: string) => void): void
}

/** Opens the socket. @throws SocketError */
export async function openEarlySocket(path: string): Promise<EarlySocket> {
  // The socket's connection limit bounds this queue.
  const waiting: Parameters<RequestListener>[] = []
  let handle: RequestListener | undefined
  let onRepair: ((what: string) => void) | undefined
  const server = await listenOnSocket(
    path,
    (request, response) => {
      if (handle === undefined) waiting.push([request, response])
      else handle(request, response)
    },
    (what) => onRepair?.(what),
  )
  return {
    path,
    close: () => server.close(),
    serve(handler, report) {
      handle = handler
      onRepair = report
      for (const call of waiting.splice(0)) handler(...call)
    },
  }
}
