/** Headless Chromium from the distribution. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer, type Server } from 'node:net'
import { type Browser, chromium } from 'playwright-core'
import { inNamespace } from '../../../datapath/linux/namespace.ts'

export function openBrowser(): Promise<Browser> {
  const executablePath = execFileSync('which', ['chromium'], { encoding: 'utf8' }).trim()
  return chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-quic'] })
}

/** Forwards a local loopback port to the same port in a process's network namespace, like `ssh -L`. */
export async function forwardPort(pid: number, port: number): Promise<Server> {
  const server = createServer((near) => {
    const far = inNamespace(`/proc/${pid}/ns/net`, () =>
      // With a host name, Node.js creates the socket in the lookup callback. With an address, it does so
      // later.
      connect({
        port,
        host: 'localhost',
        family: 4,
        lookup: (_, __, found) => found(null, '127.0.0.1', 4),
      }),
    )
    for (const socket of [near, far]) socket.on('error', () => near.destroy())
    near.pipe(far).pipe(near)
  })
  await once(server.listen(port, '127.0.0.1'), 'listening')
  return server.unref()
}
