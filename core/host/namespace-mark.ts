/**
 * The mark of an agent in its network namespace. The PID file and the API socket are invisible from a chroot or a
 * container that shares the namespace, but an abstract Unix socket belongs to the namespace itself.
 */
import { readFileSync } from 'node:fs'
import { createServer } from 'node:net'

/** The socket's name, as `ss` shows it. */
export const markName = '@midonet-agent'

/** Sets the mark until the process exits. */
export function markNamespace(): void {
  createServer((socket) => socket.destroy())
    // Any local user can take the name, which must not keep the agent from starting.
    .on('error', () => {})
    .listen(`\0${markName.slice(1)}`)
    .unref()
}

/** Returns whether an agent runs in this network namespace. */
export function isNamespaceMarked(): boolean {
  // Some versions of Node.js pad the name with zero bytes, so a connection could miss the socket.
  return new RegExp(` ${markName}@*$`, 'm').test(readFileSync('/proc/self/net/unix', 'latin1'))
}
