/** Ping, TCP, UDP and traceroute from test endpoints. Each function returns the output. */

import { once } from 'node:events'
import { slowness } from '../slowness.ts'
import type { Stage } from '../stage.ts'

/** The program with the servers and clients. */
export const stationChild = new URL('../programs/station-child.js', import.meta.url).pathname

/** Serves TCP and UDP at `port` of a station until the stage ends. */
export async function serve(stage: Stage, station: string, port: number): Promise<void> {
  const args = ['netns', 'exec', station, process.execPath, stationChild, 'serve', `${port}`]
  const server = stage.spawn('ip', ...args)
  if (server.stdout !== null) await once(server.stdout, 'data')
}

export interface Request {
  readonly over: 'tcp' | 'udp'
  readonly to: string
  readonly bytes?: number
  /** No reply is expected, so the wait is short. Otherwise the timeout only detects a hang. */
  readonly isBlocked?: boolean
}

/** Sends bytes to a server, and returns `from ADDRESS got BYTES`, `error …` or `silence`. */
export function ask(stage: Stage, station: string, how: Request): Promise<string> {
  const timeoutMs = (how.isBlocked ? 2_000 : 30_000) * slowness
  // `10.1.0.2:80` or `[fd00::2]:80`.
  const [, address, port] = /^\[?(.*?)\]?:(\d+)$/.exec(how.to) ?? []
  return stage.in(
    station,
    `${process.execPath} ${stationChild} ${how.over} ${address} ${port} ${how.bytes ?? 5} ${timeoutMs}`,
  )
}

/** The output of three pings, `bytes` each. */
export function ping(stage: Stage, station: string, to: string, bytes = 56): Promise<string> {
  return stage.in(station, `busybox ping -c 3 -i ${slowness / 5} -W 30 -s ${bytes} ${to}`)
}

/** The output of one ping to which no reply is expected. */
export function pingBlocked(stage: Stage, station: string, to: string): Promise<string> {
  return stage.in(station, `busybox ping -c 1 -W ${2 * slowness} ${to}`)
}

/** The hops to an address, by UDP. */
export function traceroute(stage: Stage, station: string, to: string): Promise<string> {
  return stage.in(station, `busybox traceroute -n -q 2 -w 10 -m 4 ${to}`)
}
