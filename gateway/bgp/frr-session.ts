/** Parsers for FRR's `show bgp … summary json` and `show bfd peers json`. */
import type { Session } from './daemon.ts'

type Json = Readonly<Record<string, unknown>>

/** Returns one session per peer. Malformed input is ignored. */
export function readSessions(summary: string, bfd: string): readonly Session[] {
  const bfdStates = new Map(
    list(parse(bfd)).map((one) => [String(one.peer), String(one.status ?? 'unknown')]),
  )
  const response = object(parse(summary))
  // The peers are at the top level if the command names an address family, and nested otherwise.
  const peers = object(response.peers ?? object(response.ipv4Unicast).peers)
  return Object.entries(peers).map(([peer, value]) => {
    const one = object(value)
    return {
      peer,
      asn: number(one.remoteAs),
      state: String(one.state ?? 'Unknown'),
      forMs: number(one.peerUptimeMsec),
      received: number(one.pfxRcd),
      advertised: number(one.pfxSnt),
      bfd: bfdStates.get(peer),
    }
  })
}

function parse(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

function object(value: unknown): Json {
  return typeof value === 'object' && value !== null && !Array.isArray(value) ? { ...value } : {}
}

function list(value: unknown): readonly Json[] {
  return Array.isArray(value) ? value.map(object) : []
}

function number(value: unknown): number {
  return typeof value === 'number' && Number.isFinite(value) ? value : 0
}
