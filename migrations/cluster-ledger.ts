/**
 * The migration of a managed cluster without a ledger. Version 0.1.0 keeps its hosts, tokens and revocations only as
 * records in etcd, and so do 0.2.0 and 0.3.0 while their cluster lists a host of 0.1.0.
 *
 * The records are unreadable without a quorum, so there are two steps. A roster gets an empty ledger when it is
 * decoded. The first voter that changes the roster fills that ledger, in one transaction. Any member can write
 * records, so they never count again: a filled ledger always lists a voter.
 */
import { z } from 'zod'

const prefix = '/midonet-cluster/'
const limits = { tokens: 100, revoked: 10_000 } as const

const serialSchema = z.string().regex(/^[0-9a-f]{32}$/)
const hostIdSchema = z.string().regex(/^[0-9a-f-]{36}$/)
const hostSchema = z.object({
  id: hostIdSchema,
  serial: serialSchema,
  noVote: z.boolean().optional(),
})
/** The count of uses is dropped, because no record names the hosts that have joined with a token. */
const tokenSchema = z.object({
  id: z.string().max(64),
  digest: z.string().max(64),
  expiresMs: z.number(),
  createdBy: hostIdSchema.optional(),
})
const revocationSchema = z.object({ id: serialSchema, sinceMs: z.number() })
const withoutLedger = z.looseObject({ ledger: z.undefined().optional() })
const backupSchema = withoutLedger.extend({ hosts: z.array(hostSchema.loose()) })

/** A key of etcd with its value. */
export interface RecordEntry {
  readonly key: string
  readonly value: string
}

interface DecodedRoster {
  readonly revoked: readonly string[]
  readonly ledger: { readonly hosts: readonly unknown[] }
}

/** Gives a roster without a ledger an empty one. It returns any other value unchanged. */
export function migrateRoster(roster: unknown): unknown {
  const { data } = withoutLedger.safeParse(roster)
  return data === undefined ? roster : { ...data, ledger: ledgerOf([], []) }
}

/** Returns a decoded roster as it was when the authority signed it. */
export function asSigned(roster: DecodedRoster): object {
  return isFilled(roster) ? roster : { ...roster, ledger: undefined }
}

/** Fills an empty ledger from the records, and adds the revocations that the roster did not have yet. */
export function fillLedger(roster: DecodedRoster, entries: readonly RecordEntry[]): object {
  if (isFilled(roster)) return roster
  const revocations = recordsOf(entries, 'revoked', revocationSchema)
    .toSorted((a, b) => a.sinceMs - b.sinceMs)
    .map(({ id }) => id)
  const revoked = new Set([...roster.revoked, ...revocations])
  const hosts = recordsOf(entries, 'host', hostSchema).filter(({ serial }) => !revoked.has(serial))
  const tokens = recordsOf(entries, 'token', tokenSchema).slice(0, limits.tokens)
  return {
    ...roster,
    revoked: [...revoked].slice(-limits.revoked),
    ledger: ledgerOf(hosts, tokens),
  }
}

/**
 * Returns the keys to delete once the ledger is stored, as many as fit into its transaction. The revocations stay,
 * because a voter of 0.1.0 that is started by mistake would otherwise admit the removed hosts again.
 */
export function obsoleteKeys(entries: readonly RecordEntry[]): readonly string[] {
  return entriesOf(entries, 'token')
    .slice(0, limits.tokens)
    .map(({ key }) => key)
}

/** Gives a backup without a ledger that of its hosts. It returns any other value unchanged. */
export function migrateBackup(backup: unknown): unknown {
  const { data } = backupSchema.safeParse(backup)
  return data === undefined ? backup : { ...data, ledger: ledgerOf(data.hosts, []) }
}

function isFilled({ ledger }: DecodedRoster): boolean {
  return ledger.hosts.length > 0
}

function ledgerOf(records: readonly z.infer<typeof hostSchema>[], tokens: readonly object[]) {
  // The records do not show which hosts have been voters.
  const hosts = records.map(({ id, serial, noVote }) => ({ id, serial, noVote, hadKey: !noVote }))
  return { hosts, tokens, formerAuthorities: [] }
}

function entriesOf(entries: readonly RecordEntry[], kind: string): readonly RecordEntry[] {
  return entries.filter(({ key }) => key.startsWith(`${prefix}${kind}/`))
}

/** An invalid record had no effect in those versions either. A host with one is listed when it next calls a voter. */
function recordsOf<T>(entries: readonly RecordEntry[], kind: string, schema: z.ZodType<T>): T[] {
  return entriesOf(entries, kind).flatMap(({ value }) => {
    try {
      return [schema.parse(JSON.parse(value))]
    } catch {
      return []
    }
  })
}
