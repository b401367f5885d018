/** Selection of a free local port, which tests publish and the agent reserves. */
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type Server } from 'node:net'

/** Returns a free port outside the range from which the driver chooses ports. */
export async function freePort(): Promise<number> {
  for (;;) {
    const port = randomInt(10_000, 32_000)
    const server = await listen(port, '0.0.0.0')
    if (typeof server === 'string') continue
    await new Promise((resolve) => server.close(resolve))
    return port
  }
}

/** Listens on a port. Returns the server, or the error code on failure. */
export async function listen(port: number, host: string): Promise<Server | string> {
  const server = createServer()
  server.listen({ port, host, ipv6Only: true })
  return await once(server, 'listening').then(
    () => server,
    (error) => String(error.code),
  )
}
