/**
 * Schemas that carry host-local data to the consoles and commands on other hosts. All kinds are ephemeral. Reports
 * exist only while a `reportRequest` exists, and answers only while their `hostQuery` does.
 */
import { z } from 'zod'
import { idSchema } from './field.ts'

/** The maximum length of each list in a report. Longer lists are truncated. */
export const reportLimits = {
  problems: 50,
  tunnels: 100,
  sessions: 100,
  refused: 100,
  allowed: 200,
  gaps: 20,
} as const

const text = z.string()
const count = z.number()
const direction = z.enum(['ingress', 'egress'])

const flowContainer = z.object({
  service: text.optional(),
  project: text.optional(),
  network: text,
  host: text.optional(),
})

/** A time in which the record of a host is incomplete. */
export const flowGapSchema = z.object({
  code: text,
  container: text.exactOptional(),
  isOfDenials: z.boolean().exactOptional(),
  first: text.exactOptional(),
  last: text.exactOptional(),
})

/** A line of `midonet flows`. */
export const flowSchema = z.object({
  from: text,
  to: text,
  src: text,
  dst: text,
  protocol: text,
  port: count,
  verdict: text,
  cause: text,
  dnsNames: z.array(text).optional(),
  serverName: text.optional(),
  connections: count.optional(),
  isUnattributed: z.literal(true).optional(),
  allowedBy: text.optional(),
  causeCode: text.optional(),
  deniedBy: z.array(direction).optional(),
  allowingEntries: z.array(z.object({ direction, entry: text })).optional(),
  fromContainer: flowContainer.optional(),
  toContainer: flowContainer.optional(),
  isFixed: z.literal(true).optional(),
  packets: count,
  last: text,
})

/** The maximum length of an encoded answer. etcd accepts 1.5 MB in a request. */
export const answerLengthMax = 500_000

/** A question of a command on `host` to all other hosts. `query` is JSON. */
export const hostQuerySchema = z.strictObject({
  id: idSchema,
  host: idSchema,
  topic: text.max(64),
  query: text.max(8_192),
})

/** The answer of `host` as compressed JSON in Base64, or the reason for which it has none. */
export const hostAnswerSchema = z.strictObject({
  id: idSchema,
  host: idSchema,
  content: text.max(answerLengthMax).optional(),
  failure: text.optional(),
})

/** Exists while a user is viewing this host's console, and briefly after `midonet inspect`. */
export const reportRequestSchema = z.strictObject({ id: idSchema, host: idSchema })

/** A host's status for the consoles on other hosts. */
export const hostReportSchema = z.strictObject({
  /** The host's id, which equals `host`. */
  id: idSchema,
  host: idSchema,
  version: text,
  datapath: text,
  store: text,
  problems: z.array(text).max(reportLimits.problems),
  /** Tunnels by the name of the remote host. `mtu` is 0 unless the path MTU is smaller than expected. */
  tunnels: z.array(z.object({ to: text, isUp: z.boolean(), mtu: count })).max(reportLimits.tunnels),
  /** BGP sessions. */
  sessions: z
    .array(z.object({ router: text, peer: text, state: text, received: count, advertised: count }))
    .max(reportLimits.sessions),
  /** Denied traffic as in `midonet flows --dropped`, latest first. */
  refused: z.array(flowSchema.extend({ first: text })).max(reportLimits.refused),
  traffic: z.object({
    /** Allowed traffic, latest first. */
    allowed: z.array(flowSchema).max(reportLimits.allowed),
    /** Whether `allowed` and `refused` together contain all of the host's flows. */
    isComplete: z.boolean(),
    gaps: z.array(flowGapSchema).max(reportLimits.gaps).optional(),
  }),
  /** These two fields are always empty. Agents of host format 9 require them. */
  talks: z.array(z.object({ src: text, dst: text, protocol: text, port: count })),
  hasMoreTalks: z.boolean(),
})

/** A host's status for the consoles on other hosts. */
export type HostReport = z.infer<typeof hostReportSchema>
