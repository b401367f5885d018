/** Traffic between the stations of `Hosts`: single pings, and streams that run during a fault. */
import type { ChildProcessWithoutNullStreams } from 'node:child_process'
import { spawn } from 'node:child_process'
import { waitFor } from '../../wait.ts'
import { env, type Hosts } from '../hosts.ts'
import { slowness } from '../slowness.ts'
import { stationChild } from '../stage/station.ts'

/** The output of `ping` when its request was answered. */
export const answered = / 1 packets received/

/** The interval between two packets of a stream. */
export const intervalMs = 20

const limits = {
  /** Only a failing test waits this long for a reply. */
  replyS: 20 * slowness,
  transferMs: 60_000 * slowness,
  /** A stream ends by itself if its test does not close it. */
  streamS: 600 * slowness,
  /** The number of replies that shows a stream to be flowing. */
  progress: 25,
} as const

interface PingOptions {
  /** Bytes of payload. */
  readonly size?: number
  /** Set to 1 where a reply may legitimately be missing. */
  readonly waitS?: number
}

/** Sends exactly one echo request, and returns the output of `ping`. */
export function ping(
  hosts: Hosts,
  from: string,
  address: string,
  { size = 56, waitS = limits.replyS }: PingOptions = {},
): Promise<string> {
  return hosts.in(from, `busybox ping -c 1 -W ${waitS} -s ${size} ${address}`)
}

/** Starts the server for `sendTcp` in a station. */
export function serveTcp(hosts: Hosts, station: string): Promise<void> {
  return hosts.serve(station, process.execPath, stationChild, 'serve', '80')
}

/** Sends bytes over one connection, and returns the reply: `from ADDRESS got BYTES`. */
export function sendTcp(
  hosts: Hosts,
  from: string,
  address: string,
  bytes: number,
): Promise<string> {
  const words = ['tcp', address, 80, bytes, limits.transferMs]
  return hosts.in(from, `${process.execPath} ${stationChild} ${words.join(' ')}`)
}

/** A program in a station, and its output so far. */
export class StationProcess {
  protected readonly child: ChildProcessWithoutNullStreams
  output = ''

  constructor(station: string, ...command: readonly string[]) {
    const bounded = ['timeout', `${limits.streamS}`, ...command]
    this.child = spawn('ip', ['netns', 'exec', `hs-${station}`, ...bounded], { env })
    for (const stream of [this.child.stdout, this.child.stderr])
      stream.setEncoding('utf8').on('data', (text) => {
        this.output += text
      })
  }

  close(): void {
    this.child.kill()
  }
}

/** Echo requests at a fixed interval. */
export class PingStream extends StationProcess {
  constructor(from: string, address: string, options = ['-i', `${intervalMs / 1000}`]) {
    super(from, 'busybox', 'ping', ...options, address)
  }

  /** The sequence numbers of unanswered requests, up to the last answered one. */
  get lost(): readonly number[] {
    const replies = new Set(this.#replies)
    return Array.from({ length: Math.max(0, ...replies) }, (_, seq) => seq).filter(
      (seq) => !replies.has(seq),
    )
  }

  /** Waits for further replies. @throws WaitError */
  async progress(): Promise<void> {
    const target = this.#replies.length + limits.progress
    await waitFor(
      `${target} replies`,
      () => this.#replies.length,
      (count) => count >= target,
    )
  }

  get #replies(): readonly number[] {
    return [...this.output.matchAll(/ seq=(\d+) /g)].map(([, seq]) => Number(seq))
  }
}

/** One TCP connection to an echo server of station-child.ts, with numbered lines at a fixed interval. */
export class EchoStream extends StationProcess {
  readonly #timer: NodeJS.Timeout
  #sent = 0

  constructor(from: string, address: string, port: number) {
    super(from, 'busybox', 'nc', address, `${port}`)
    // A broken connection shows in `progress`.
    this.child.stdin.on('error', () => {})
    this.#timer = setInterval(() => this.child.stdin.write(`${++this.#sent}\n`), intervalMs).unref()
  }

  /** The client's address as the server saw it. */
  get source(): string | undefined {
    return /^from (\S+)/.exec(this.output)?.[1]
  }

  /** Waits for the echo of a line that is sent after this call. @throws WaitError */
  async progress(): Promise<void> {
    const target = this.#sent + limits.progress
    await waitFor(
      `the echo of line ${target}`,
      () => this.output.split('\n').at(-2),
      (line) => Number(line) >= target,
      60_000,
    )
  }

  override close(): void {
    clearInterval(this.#timer)
    super.close()
  }
}
