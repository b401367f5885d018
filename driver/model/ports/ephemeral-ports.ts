/** The host ports from which the driver chooses when a mapping names none. Docker uses the same settings. */
import { readFileSync } from 'node:fs'

/** The host's ephemeral port range. */
export interface EphemeralPorts {
  readonly first: number
  readonly last: number
  readonly isReserved: (port: number) => boolean
}

/** Reads `ip_local_port_range` and `ip_local_reserved_ports`. Linux's defaults replace unreadable settings. */
export function readEphemeralPorts(): EphemeralPorts {
  const [first = 32_768, last = 60_999] = (read('port_range').match(/\d+/g) ?? []).map(Number)
  const reserved = [...read('reserved_ports').matchAll(/(\d+)(?:-(\d+))?/g)].map(
    ([, low, high = low]) => [Number(low), Number(high)] as const,
  )
  const isReserved = (port: number) => reserved.some(([low, high]) => port >= low && port <= high)
  return { first, last, isReserved }
}

function read(name: string): string {
  try {
    return readFileSync(`/proc/sys/net/ipv4/ip_local_${name}`, 'utf8')
  } catch {
    return ''
  }
}
