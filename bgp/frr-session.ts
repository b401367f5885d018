/** Parsers for FRR's `show bgp neighbors json` and `show bfd peers json`. */
import { type BgpSession, RoutingDaemonError } from './daemon.ts'

type Json = Readonly<Record<string, unknown>>

/** Returns one session per peer. @throws RoutingDaemonError if an answer is not JSON */
export function readSessions(neighbors: string, bfd: string): readonly BgpSession[] {
  const bfdStates = new Map(
    list(parse(bfd)).map((peer) => [String(peer.peer), String(peer.status ?? 'unknown')]),
  )
  return Object.entries(object(parse(neighbors))).map(([peer, value]) => {
    const fields = object(value)
    const families = Object.values(object(fields.addressFamilyInfo)).map(object)
    const sum = (counter: string) =>
      families.reduce((all, family) => all + number(family[counter]), 0)
    const reasons = [fields.lastResetDueTo, fields.lastNotificationReason].filter(
      (text) => typeof text === 'string',
    )
    return {
      peer,
      asn: number(fields.remoteAs),
      state: String(fields.bgpState ?? 'Unknown'),
      forMs: number(fields.bgpTimerUpMsec ?? fields.lastResetTimerMsecs),
      received: sum('acceptedPrefixCounter'),
      advertised: sum('sentPrefixCounter'),
      bfd: bfdStates.get(peer),
      lastReset: reasons.join(': ') || undefined,
    }
  })
}

function parse(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch (cause) {
    throw new RoutingDaemonError('NO_ANSWER', `FRR answered ${text.slice(0, 200)}`, { cause })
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
