/**
 * A separate wall clock for an agent, implemented with libfaketime, that can be set at run time. The
 * monotonic clock is unaffected, as on a real host.
 */
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { request } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

export class WallClock {
  readonly #dir = mkdtempSync(join(tmpdir(), 'midonet-clock-'))
  readonly #file = join(this.#dir, 'offset')

  constructor() {
    this.set(0)
  }

  /** The environment variables that make a process use this clock. */
  get settings(): Readonly<Record<string, string>> {
    return {
      ...preload(),
      FAKETIME_TIMESTAMP_FILE: this.#file,
      FAKETIME_CACHE_DURATION: '1',
      FAKETIME_DONT_FAKE_MONOTONIC: '1',
    }
  }

  /** Sets the clock ahead of the machine's by this many seconds. It takes effect within a second. */
  set(seconds: number): void {
    writeFileSync(this.#file, `${seconds < 0 ? '' : '+'}${seconds}\n`)
  }

  close(): void {
    rmSync(this.#dir, { recursive: true, force: true })
  }
}

/** Returns the environment that sets a command's clock back by some days. It requires libfaketime. */
export function daysAgo(days: number): Readonly<Record<string, string>> {
  return { ...preload(), FAKETIME: `-${days}d` }
}

function preload(): Readonly<Record<string, string>> {
  const [triple = ''] = readdirSync('/usr/lib').filter((name) =>
    /^(x86_64|aarch64)-linux-gnu$/.test(name),
  )
  return { LD_PRELOAD: `/usr/lib/${triple}/faketime/libfaketimeMT.so.1` }
}

/** Returns how many seconds an agent's clock is ahead of this machine's. */
export function secondsAhead(socketPath: string): Promise<number> {
  return new Promise((resolve, reject) => {
    request({ socketPath, path: '/v1/host', agent: false }, (answer) => {
      answer.resume()
      resolve((Date.parse(answer.headers.date ?? '') - Date.now()) / 1000)
    })
      .on('error', reject)
      .end()
  })
}
