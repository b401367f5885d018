/** One end of a test stream: a process in a network namespace of its own, which does what it is asked. */
import { connect, createServer, type Server } from 'node:net'
import { check, unshare } from '../../datapath/linux/syscall.ts'

/** What an end is asked. */
export type ToEnd =
  | { readonly kind: 'ready' | 'listen' | 'port' }
  | {
      readonly kind: 'send'
      readonly address: string
      readonly port: number
      readonly bytes: number
    }

/** What it answers. */
export interface FromEnd {
  readonly error?: string
  readonly port: number
  /** How long the stream took. */
  readonly ms: number
}

const cloneNewNet = 0x4000_0000 // linux/sched.h
const pieceSize = 1 << 18

let server: Server | undefined

async function serve(request: ToEnd): Promise<FromEnd> {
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

/** Resolves when the other end has taken all. */
function send({ address, port, bytes }: Extract<ToEnd, { kind: 'send' }>): Promise<number> {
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
  // What this thread opens from now on is there; node opens its sockets by it.
  check('unshare', unshare(cloneNewNet))
  process.on('message', (request: ToEnd) => {
    serve(request).then(
      (answer) => process.send?.(answer),
      (error) => process.send?.({ port: 0, ms: 0, error: String(error) }),
    )
  })
  process.on('disconnect', () => process.exit())
}
