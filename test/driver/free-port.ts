/** Selection of a free local port, which tests publish and the agent reserves. */
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { createServer, type Server } from 'node:net'

/** Outside of the range that ports are chosen from when none is asked for. */
export async function freePort(): Promise<number> {
  for (;;) {
    const port = randomInt(10_000, 32_000)
    const server = await listen(port, '0.0.0.0')
    if (typeof server === 'string') continue
    await new Promise((resolve) => server.close(resolve))
    return port
  }
}

/** Takes a port as any program does, or says by which code that fails. */
export async function listen(port: number, host: string): Promise<Server | string> {
  const server = createServer()
  server.listen({ port, host, ipv6Only: true })
  return await once(server, 'listening').then(
    () => server,
    (error) => String(error.code),
  )
}
