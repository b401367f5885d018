/** Many public peers. Their addresses exist only in an engine's namespace `outside`. */
import { once } from 'node:events'
import { Socket } from 'node:net'
import type { Engine } from '../engine.ts'
import { bindSocket } from './sockets.ts'

/** Gives `outside` the addresses of the crowd. */
export async function addCrowd(engine: Engine): Promise<void> {
  await engine.outside('ip', 'route', 'add', 'local', '44.0.0.0/8', 'dev', 'lo')
}

/** Returns the address of a member of the crowd. */
export function crowdAddress(number: number): string {
  return `44.${16 + (number >> 16)}.${(number >> 8) & 255}.${number & 255}`
}

/** Connects from an address of a namespace to a server of `Sockets`, and closes after its greeting. */
export async function visit(
  namespace: string,
  source: string,
  host: string,
  port: number,
): Promise<void> {
  const options = { fd: bindSocket(namespace, 'tcp', source, 0), manualStart: true }
  const client = new Socket(options).connect({ host, port })
  try {
    await once(client, 'data', { signal: AbortSignal.timeout(30_000) })
    client.resetAndDestroy()
  } finally {
    client.destroy()
  }
}
