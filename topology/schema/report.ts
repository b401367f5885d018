/**
 * Schemas of host reports, which carry host-local data to the consoles on other hosts. Both kinds are
 * ephemeral, and reports exist only while a `reportRequest` exists.
 */
import { z } from 'zod'
import { idSchema } from './field.ts'

/** Of one report; the rest is left out. */
export const reportLimits = {
  problems: 50,
  tunnels: 100,
  sessions: 100,
  refused: 100,
  talks: 200,
} as const

const [text, count] = [z.string(), z.number()]

/** Exists while a user is viewing this host's console. */
export const reportRequestSchema = z.strictObject({ id: idSchema, host: idSchema })

export const hostReportSchema = z.strictObject({
  /** The host's id, as `host`. */
  id: idSchema,
  host: idSchema,
  version: text,
  datapath: text,
  store: text,
  problems: z.array(text).max(reportLimits.problems),
  /** To other hosts, by name; `mtu` is 0 while all that is promised arrives. */
  tunnels: z.array(z.object({ to: text, isUp: z.boolean(), mtu: count })).max(reportLimits.tunnels),
  /** Of BGP. */
  sessions: z
    .array(z.object({ router: text, peer: text, state: text, received: count, advertised: count }))
    .max(reportLimits.sessions),
  /** Denied traffic as in `midonet flows --dropped`, latest first. */
  refused: z
    .array(
      z.object({
        ...{ from: text, to: text, src: text, dst: text, protocol: text, port: count },
        ...{ verdict: text, cause: text, packets: count, first: text, last: text },
      }),
    )
    .max(reportLimits.refused),
  /** Who has connections to which port. */
  talks: z
    .array(z.object({ src: text, dst: text, protocol: text, port: count }))
    .max(reportLimits.talks),
  /** The host has more connections than were looked at. */
  hasMoreTalks: z.boolean(),
})

export type HostReport = z.infer<typeof hostReportSchema>
export type Talk = HostReport['talks'][number]
export type Talks = Pick<HostReport, 'talks' | 'hasMoreTalks'>
