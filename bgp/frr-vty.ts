/**
 * A client for the vty socket of an FRR daemon, using the protocol of vtysh (lib/vty.c, vtysh.c). A command
 * ends with a zero byte. The response is text, three zero bytes and a status byte.
 */
import { connect, type Socket } from 'node:net'
import { RoutingDaemonError } from './daemon.ts'

/** The timeout and the maximum size of a response. */
export const limits = { responseMs: 5_000, responseSizeMax: 64 * 1024 * 1024 } as const

/** The response to one command. */
export interface VtyResponse {
  readonly text: string
  /** 0 is CMD_SUCCESS of lib/command.h, 1 is CMD_WARNING. */
  readonly status: number
}

/** An incremental parser for responses. */
export class VtyReader {
  #parts: Buffer[] = []
  #size = 0

  /** Returns the responses that these bytes complete. @throws RoutingDaemonError if a response is too long */
  push(bytes: Buffer): readonly VtyResponse[] {
    this.#parts.push(bytes)
    this.#size += bytes.length
    if (this.#size > limits.responseSizeMax)
      throw new RoutingDaemonError('NO_ANSWER', "the routing daemon's response is too long")
    // Zero bytes occur only in the terminator, never in the text.
    if (bytes.lastIndexOf(0) < 0 && this.#parts.length > 1 && !this.#mayEnd()) return []
    let all = this.#parts.length === 1 ? bytes : Buffer.concat(this.#parts)
    const responses: VtyResponse[] = []
    for (let end = all.indexOf(terminator); end >= 0; end = all.indexOf(terminator)) {
      const status = all[end + terminator.length]
      if (status === undefined) break
      responses.push({ text: all.toString('utf8', 0, end), status })
      all = all.subarray(end + terminator.length + 1)
    }
    this.#parts = all.length === 0 ? [] : [all]
    this.#size = all.length
    return responses
  }

  /** Returns whether the previous chunk ended in a zero byte, so that only the status byte may be missing. */
  #mayEnd(): boolean {
    return this.#parts.at(-2)?.at(-1) === 0
  }
}

const terminator = Buffer.from([0, 0, 0])

/** An open vty connection. It runs one command at a time. */
export class Vty {
  readonly #socket: Socket
  readonly #reader = new VtyReader()
  #waiting: { resolve(response: VtyResponse): void; reject(error: Error): void } | undefined

  private constructor(socket: Socket) {
    this.#socket = socket
    socket.on('data', (bytes) => {
      try {
        for (const response of this.#reader.push(bytes)) this.#deliver(response)
      } catch (error) {
        socket.destroy(error instanceof Error ? error : undefined)
      }
    })
    socket.on('error', (error) => this.#fail(error))
    socket.on('close', () => this.#fail(undefined))
  }

  /** Connects to a daemon. @throws RoutingDaemonError code `NO_ANSWER` if nothing listens at `path` */
  static open(path: string): Promise<Vty> {
    return new Promise((resolve, reject) => {
      const socket = connect(path)
      const timer = setTimeout(() => socket.destroy(noResponse(path)), limits.responseMs)
      socket.once('error', (error) => {
        clearTimeout(timer)
        reject(noResponse(path, error))
      })
      socket.once('connect', () => {
        clearTimeout(timer)
        socket.removeAllListeners('error')
        resolve(new Vty(socket))
      })
    })
  }

  /** Runs a command and returns its output. @throws RoutingDaemonError code `REFUSED`, with passwords redacted */
  async execute(command: string): Promise<string> {
    const { text, status } = await this.#send(command)
    if (status <= 1) return text
    // Error messages are logged, so they must not contain a password.
    const redacted = /password/.test(command) ? 'neighbor … password …' : command
    throw new RoutingDaemonError('REFUSED', `the routing daemon rejected "${redacted}"`)
  }

  /** Runs commands in turn, and ignores the refusal of those that `mayBeRefused` selects. @throws RoutingDaemonError */
  async executeAll(
    commands: readonly string[],
    mayBeRefused?: (command: string) => boolean,
  ): Promise<void> {
    for (const command of commands)
      await (mayBeRefused?.(command) ? this.#send(command) : this.execute(command))
  }

  close(): void {
    this.#socket.destroy()
  }

  #send(command: string): Promise<VtyResponse> {
    return new Promise((resolve, reject) => {
      const timer = setTimeout(
        () => this.#socket.destroy(noResponse('the daemon')),
        limits.responseMs,
      )
      this.#waiting = {
        resolve(response) {
          clearTimeout(timer)
          resolve(response)
        },
        reject(error) {
          clearTimeout(timer)
          reject(error)
        },
      }
      this.#socket.write(`${command}\0`)
    })
  }

  #deliver(response: VtyResponse): void {
    const waiting = this.#waiting
    this.#waiting = undefined
    waiting?.resolve(response)
  }

  #fail(error: Error | undefined): void {
    const waiting = this.#waiting
    this.#waiting = undefined
    waiting?.reject(error instanceof RoutingDaemonError ? error : noResponse('the daemon', error))
  }
}

function noResponse(what: string, cause?: Error): RoutingDaemonError {
  return new RoutingDaemonError('NO_ANSWER', `the routing daemon is not responding: ${what}`, {
    cause,
  })
}
