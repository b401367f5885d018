/** Transfer of raw bytes between a client and Docker. Each side observes the other as on a direct connection. */
import { Socket } from 'node:net'

/** The interval at which a client that has stopped sending is checked for having closed its socket. */
const probeMs = 1_000

type Chunks = Parameters<NonNullable<Socket['_writev']>>[0]

/**
 * A connection to Docker that survives a failed write. Docker may respond and close without reading all input, as
 * for `yes | docker exec -i NAME head`, and a destroyed socket would lose the unread part of that response.
 */
export class DockerSocket extends Socket {
  constructor() {
    super({ allowHalfOpen: true })
  }

  override _write(chunk: Buffer, encoding: BufferEncoding, done: () => void): void {
    super._write(chunk, encoding, () => done())
  }

  override _writev(chunks: Chunks, done: () => void): void {
    super._writev?.(chunks, () => done())
  }
}

/** Forwards the client's bytes and the end of its input. Docker's socket is closed with the client's. */
export function relayRequest(client: Socket, docker: Socket): void {
  // Only a write distinguishes a closed socket from one that has finished sending, and a stream may stay silent.
  const probe = setInterval(() => {
    if (client.readableEnded && client.writable && client.writableLength === 0) client.write('')
  }, probeMs).unref()
  client.once('close', () => {
    clearInterval(probe)
    // A client that has ended its input may have left bytes that Docker is still reading.
    if (client.readableEnded && client.errored === null) docker.destroySoon()
    else docker.destroy()
  })
  client.pipe(docker)
}

/** Forwards Docker's bytes and the end of its output. The client's socket is closed with Docker's. */
export function relayResponse(docker: Socket, client: Socket): void {
  const finish = () => {
    // A reset follows the last bytes if Docker has left input unread. Those bytes may still be buffered.
    docker.unpipe(client)
    for (let rest = docker.read(); rest !== null; rest = docker.read()) client.write(rest)
    client.destroySoon()
  }
  if (docker.destroyed) finish()
  else docker.once('close', finish).pipe(client)
}

/**
 * Reads until `isComplete` accepts a chunk, `sizeMax` is exceeded or the input ends. The socket is then paused.
 * `isComplete` also receives the three bytes before the chunk.
 */
export function readUntil(
  socket: Socket,
  sizeMax: number,
  isComplete: (latest: Buffer) => boolean = () => false,
): Promise<Buffer> {
  return new Promise((resolve) => {
    const chunks: Buffer[] = []
    let size = 0
    let latest = Buffer.alloc(0)
    const finish = () => {
      socket.pause().off('data', add).off('end', finish).off('close', finish)
      resolve(Buffer.concat(chunks))
    }
    const add = (chunk: Buffer) => {
      chunks.push(chunk)
      size += chunk.length
      latest = Buffer.concat([latest.subarray(-3), chunk])
      if (size > sizeMax || isComplete(latest)) finish()
    }
    socket.on('data', add).on('end', finish).on('close', finish)
  })
}
