/** Single JSON requests to a Unix socket, such as that of Docker or of the agent. */
import { request } from 'node:http'

const limits = { responseSizeMax: 16 * 1024 * 1024 } as const

/** A request. It is a POST if it has a body. */
export interface JsonRequest {
  readonly socketPath: string
  readonly path: string
  readonly body?: object
  readonly method?: 'DELETE'
  readonly timeoutMs: number
}

/** Sends a request, and returns the status and the parsed body of the response. */
export function requestJson({
  socketPath,
  path,
  body,
  timeoutMs,
  method: given,
}: JsonRequest): Promise<{ readonly status: number; readonly value: unknown }> {
  return new Promise((resolve, reject) => {
    const method = given ?? (body === undefined ? 'GET' : 'POST')
    const headers = { 'content-type': 'application/json' }
    const sent = request({ socketPath, path, method, headers }, (response) => {
      const parts: Buffer[] = []
      let size = 0
      response.on('data', (part: Buffer) => {
        size += part.length
        if (size > limits.responseSizeMax) sent.destroy(new Error('the response is too large'))
        else parts.push(part)
      })
      response.on('end', () => {
        try {
          const value =
            response.statusCode === 204 ? undefined : JSON.parse(Buffer.concat(parts).toString())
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
