/** Requests to an agent's sockets that finish in bounded time, even if the agent fails. */
import { request } from 'node:http'

/** The outcome of a request. */
export interface Called {
  /** Undefined if the call's outcome is unknown; `none` if it never started. */
  readonly outcome: 'answered' | 'none' | undefined
  readonly status: number
  readonly text: string
}

/** The parameters of a request. */
export interface CallRequest {
  readonly body?: object
  readonly headers?: Readonly<Record<string, string>>
  readonly ms?: number
}

/** Sends a request and returns its outcome. It never rejects. */
export function call(
  socketPath: string,
  method: string,
  path: string,
  { body, headers = {}, ms = 4_000 }: CallRequest = {},
): Promise<Called> {
  return new Promise((resolve) => {
    const options = { socketPath, method, path, headers, agent: false }
    const outgoing = request({ ...options, signal: AbortSignal.timeout(ms) }, (incoming) => {
      const parts: Buffer[] = []
      incoming.on('data', (part: Buffer) => parts.push(part))
      incoming.on('error', () => resolve({ outcome: undefined, status: 0, text: '' }))
      incoming.on('end', () => {
        const text = Buffer.concat(parts).toString()
        resolve({ outcome: 'answered', status: incoming.statusCode ?? 0, text })
      })
    })
    outgoing.on('error', (error) => {
      const code = 'code' in error ? error.code : undefined
      const outcome = code === 'ENOENT' || code === 'ECONNREFUSED' ? 'none' : undefined
      resolve({ outcome, status: 0, text: '' })
    })
    outgoing.end(body === undefined ? undefined : JSON.stringify(body))
  })
}

/** Returns all objects of an agent by `kind/id`, or undefined after a timeout. */
export function objectsOf(
  socketPath: string,
  ms = 1_000,
): Promise<Map<string, string> | undefined> {
  return new Promise((resolve) => {
    const path = '/v1/watch?list=true'
    const signal = AbortSignal.timeout(ms)
    const outgoing = request({ socketPath, path, agent: false, signal }, (incoming) => {
      let text = ''
      incoming.setEncoding('utf8')
      incoming.on('error', () => resolve(undefined))
      incoming.on('data', (part: string) => {
        text += part
        if (!text.includes('event: listed\n')) return
        outgoing.destroy()
        resolve(parse(text.slice(0, text.indexOf('event: listed\n'))))
      })
    })
    outgoing.on('error', () => resolve(undefined))
    outgoing.end()
  })
}

function parse(text: string): Map<string, string> {
  const found = new Map<string, string>()
  for (const line of text.split('\n')) {
    if (!line.startsWith('data: ')) continue
    const { kind, id, value } = JSON.parse(line.slice('data: '.length))
    found.set(`${kind}/${id}`, canonical(value))
  }
  return found
}

/** Serializes a value independently of the order of its fields. */
export function canonical(value: unknown): string {
  return JSON.stringify(value, (_, part: unknown) =>
    typeof part === 'object' && part !== null && !Array.isArray(part)
      ? Object.fromEntries(Object.entries(part).sort(([a], [b]) => (a < b ? -1 : 1)))
      : part,
  )
}
