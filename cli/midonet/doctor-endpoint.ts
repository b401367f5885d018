/** An endpoint of the doctor's connectivity test: a child process in its own network namespace. */
import { connect, createServer, type Server } from 'node:net'
import { check, unshare } from '../../datapath/linux/syscall.ts'

/** A request from the parent process. */
export type EndpointRequest =
  | { readonly kind: 'ready' | 'listen' | 'port' }
  | {
      readonly kind: 'send'
      readonly address: string
      readonly port: number
      readonly bytes: number
    }

/** The response to a request. */
export interface EndpointResponse {
  readonly error?: string
  readonly port: number
  /** The duration of the transfer. */
  readonly ms: number
}

const cloneNewNet = 0x4000_0000 // linux/sched.h
const pieceSize = 1 << 18

let server: Server | undefined

async function serve(request: EndpointRequest): Promise<EndpointResponse> {
  switch (request.kind) {
    case 'ready':
      return { port: 0, ms: 0 }
    case 'listen':
      server = createServer({ allowHalfOpen: true }, (socket) => {
        socket.resume()
        socket.on('end', () => socket.end('.'))
        socket.on('error', () => socket.destroy())
      })
      await new Promise<void>((resolve) => server?.listen(0, resolve))
      return { port: 0, ms: 0 }
    case 'port': {
      const address = server?.address()
      return { port: typeof address === 'object' ? (address?.port ?? 0) : 0, ms: 0 }
    }
    case 'send':
      return { port: 0, ms: await send(request) }
  }
}

/** Sends the data and returns the elapsed time once the receiver has acknowledged all of it. */
function send({
  address,
  port,
  bytes,
}: Extract<EndpointRequest, { kind: 'send' }>): Promise<number> {
  return new Promise((resolve, reject) => {
    const startMs = performance.now()
    const piece = Buffer.alloc(pieceSize)
    const socket = connect(port, address)
    let left = bytes
    const write = () => {
      while (left > 0) {
        left -= piece.length
        if (!socket.write(piece)) return
      }
      socket.end()
    }
    socket.on('connect', write)
    socket.on('drain', write)
    socket.on('data', () => resolve(performance.now() - startMs))
    socket.on('error', reject)
  })
}

if (process.send !== undefined) {
  // Node.js opens its sockets on this thread, so all later sockets are in the new namespace.
  check('unshare', unshare(cloneNewNet))
  process.on('message', (request: EndpointRequest) => {
    serve(request).then(
      (response) => process.send?.(response),
      (error) => process.send?.({ port: 0, ms: 0, error: String(error) }),
    )
  })
  process.on('disconnect', () => process.exit())
}
