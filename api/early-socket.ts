/**
 * A socket that is open before there is anybody to answer at it: who calls waits.
 *
 * Loading an agent takes a second of processor time, on a machine with much else to do many more; what
 * this needs is loaded in a tenth of it.
 */
import type { RequestListener } from 'node:http'
import { listenOnSocket, type SocketServer } from './socket.ts'

export interface WaitingSocket extends SocketServer {
  readonly path: string
  /** Answers those who wait and all who come; what becomes of the socket is told to `report`. */
  serve(handler: RequestListener, report: (what: string) => void): void
}

/** @throws SocketError */
export async function openWaitingSocket(path: string): Promise<WaitingSocket> {
  // No more than the socket has connections.
  const waiting: Parameters<RequestListener>[] = []
  let answer: RequestListener | undefined
  let tell: ((what: string) => void) | undefined
  const server = await listenOnSocket(
    path,
    (request, response) => {
      if (answer === undefined) waiting.push([request, response])
      else answer(request, response)
    },
    (what) => tell?.(what),
  )
  return {
    path,
    close: () => server.close(),
    serve(handler, report) {
      answer = handler
      tell = report
      for (const call of waiting.splice(0)) handler(...call)
    },
  }
}
