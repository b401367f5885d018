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
  /** Passes the queued and all later requests to `handler`. */
  serve(handler: RequestListener): void
}

/** Opens the socket. @throws SocketError */
export async function openEarlySocket(path: string): Promise<EarlySocket> {
  // The socket's connection limit bounds this queue.
  const waiting: Parameters<RequestListener>[] = []
  let handle: RequestListener | undefined
  const server = await listenOnSocket(path, (request, response) => {
    if (handle === undefined) waiting.push([request, response])
    else handle(request, response)
  })
  return {
    ...server,
    serve(handler) {
      handle = handler
      for (const call of waiting.splice(0)) handler(...call)
    },
  }
}
