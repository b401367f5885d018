/** The upkeep of a Unix socket. This is separate from socket.ts, which must load before all other modules. */
import type { Scope } from '../runtime/scope.ts'
import { limits, type SocketServer } from './socket.ts'

/** Recreates a socket whose file is deleted, and closes it with the scope. `name` is that of its loop. */
export function keepSocket(scope: Scope, name: string, socket: SocketServer): void {
  scope.own(socket)
  scope.loop({
    name,
    firstMs: limits.checkMs,
    everyMs: limits.checkMs,
    retry: { firstMs: limits.checkMs, mostMs: limits.checkMs },
    async pass() {
      if (await socket.restore())
        scope.health.recordRepair(`recreated the socket ${socket.path}, which had been deleted`)
    },
  })
}
