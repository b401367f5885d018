/** Requests to the local Docker Engine's API. */
import { request } from 'node:http'

/** A request. It is a POST if it has a body. */
export interface DockerRequest {
  readonly socketPath: string
  readonly path: string
  readonly body?: object
  readonly timeoutMs: number
}

/** Sends a request, and returns the status and the parsed body of the response. */
export function callDocker({
  socketPath,
  path,
  body,
  timeoutMs,
}: DockerRequest): Promise<{ readonly status: number; readonly value: unknown }> {
  return new Promise((resolve, reject) => {
    const method = body === undefined ? 'GET' : 'POST'
    const headers = { 'content-type': 'application/json' }
    const sent = request({ socketPath, path, method, headers }, (response) => {
      const parts: Buffer[] = []
      response.on('data', (part: Buffer) => parts.push(part))
      response.on('end', () => {
        try {
          const value = JSON.parse(Buffer.concat(parts).toString())
          resolve({ status: response.statusCode ?? 0, value })
        } catch (error) {
          reject(error)
        }
      })
      response.on('error', reject)
    })
    sent.setTimeout(timeoutMs, () => sent.destroy(new Error('the request timed out')))
    sent.on('error', reject)
    sent.end(body && JSON.stringify(body))
  })
}
