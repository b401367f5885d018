/**
 * A relay between an agent and Docker, on the socket that its first argument names. Each line of its input is a JSON
 * object that replaces the current faults. The relay confirms it with the line `ready`.
 */
import { createServer, type IncomingMessage, request, type ServerResponse } from 'node:http'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'

/** The faults of the requests whose path matches the regular expression `path`. */
export interface Fault {
  readonly path: string
  /** `stall` leaves the connection open without passing on any more data. */
  readonly action: 'error' | 'reset' | 'stall' | 'truncate' | 'delay'
  readonly delayMs?: number
}

let faults: readonly Fault[] = []
const streams = new Set<ServerResponse>()
const faultOf = (url: string) => faults.find(({ path }) => new RegExp(path).test(url))

async function forward(incoming: IncomingMessage, response: ServerResponse): Promise<void> {
  const { url = '', method, headers } = incoming
  const { action, delayMs } = faultOf(url) ?? {}
  if (action === 'error') return void response.writeHead(500).end('{"message":"injected"}')
  if (action === 'reset') return void response.destroy()
  if (action === 'delay') await sleep(delayMs)
  const options = { socketPath: '/run/docker.sock', path: url, method, headers, agent: false }
  const onward = request(options, (answer) => {
    response.writeHead(answer.statusCode ?? 500, answer.headers).flushHeaders()
    answer.on('data', (part: Buffer) => {
      if (action === 'truncate') response.write(part.subarray(0, 1), () => response.destroy())
      else if (faultOf(url)?.action !== 'stall') response.write(part)
    })
    answer.on(
      'end',
      () => action !== 'truncate' && faultOf(url)?.action !== 'stall' && response.end(),
    )
  })
  if (url.startsWith('/events')) streams.add(response)
  response.on('close', () => streams.delete(response) && onward.destroy())
  onward.on('error', () => response.destroy())
  incoming.pipe(onward)
}

createServer(forward).listen(process.argv[2], () => console.log('ready'))
createInterface(process.stdin)
  .on('line', (line) => {
    faults = JSON.parse(line)
    const action = faultOf('/events')?.action
    if (action === 'error' || action === 'reset') for (const stream of streams) stream.destroy()
    console.log('ready')
  })
  .on('close', () => process.exit())
