/** HTTP requests to a Unix socket. Every system test loads this file, so it imports nothing of the agent. */
import { request } from 'node:http'

/** An HTTP response from the driver. */
export interface DriverResponse {
  readonly status: number
  /** Undefined when the body is not JSON. */
  readonly body: Record<string, unknown> | undefined
}

/** Sends a POST request to a Unix socket. */
export function post(
  socketPath: string,
  path: string,
  body?: object | string,
): Promise<DriverResponse> {
  return send(socketPath, 'POST', path, body)
}

/** Sends an HTTP request to a Unix socket. */
export function send(
  socketPath: string,
  method: string,
  path: string,
  body?: object | string,
): Promise<DriverResponse> {
  return new Promise((resolve, reject) => {
    const outgoing = request({ socketPath, method, path, agent: false }, (incoming) => {
      const parts: Buffer[] = []
      incoming.on('data', (part: Buffer) => parts.push(part))
      incoming.on('error', reject)
      incoming.on('end', () => {
        const text = Buffer.concat(parts).toString()
        resolve({ status: incoming.statusCode ?? 0, body: tryParse(text) })
      })
    })
    outgoing.on('error', reject)
    outgoing.end(typeof body === 'object' ? JSON.stringify(body) : body)
  })
}

function tryParse(text: string): Record<string, unknown> | undefined {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}
