/**
 * The cluster's own records in etcd: hosts, settings and the roster. They are outside the topology's key range,
 * so no API, export or replica contains them.
 */
import { z } from 'zod'
import { fillLedger, type RecordEntry } from '../migrations/cluster-ledger.ts'
import type { EtcdCalls } from '../topology/store/etcd/client.ts'
import type { Comparison, Operation } from '../topology/store/etcd/message.ts'
import { addressSchema, hostIdSchema, type Roster, rosterSchema, serialSchema } from './roster.ts'

const prefix = '/midonet-cluster/'
const batchSize = 50

/** The schema of a host's record. */
export const hostRecordSchema = z.object({
  id: hostIdSchema,
  name: z.string().max(253),
  address: addressSchema,
  serial: serialSchema,
  /** A joining host has a certificate, but has not yet started as a member. */
  state: z.enum(['joining', 'member', 'leaving']),
  sinceMs: z.number(),
  /** The host format of the agent. Version 0.3.0 refuses some commands while a record lacks it. */
  format: z.int().optional(),
  noVote: z.boolean().optional(),
  /** As in the host's membership. */
  moves: z.int().optional(),
})

const schemas = {
  host: hostRecordSchema,
  /** The records have the ids `voters` and `encrypt`. */
  setting: z.object({ id: z.string(), value: z.number() }),
  /** The only record has the id `current`. */
  roster: z.object({ id: z.string(), roster: rosterSchema }),
} as const

type Kind = keyof typeof schemas
type RecordOf<K extends Kind> = z.infer<(typeof schemas)[K]>

/** A host of the cluster. */
export type HostRecord = RecordOf<'host'>

/** All records at one revision. */
export type Records = { readonly [K in Kind]: readonly RecordOf<K>[] } & {
  readonly revision: number
  /** The records that this version cannot read, as `KIND/ID`. They must not count as absent. */
  readonly unreadable: readonly string[]
  /** The keys and values as they are stored. */
  readonly entries: readonly RecordEntry[]
}

/** Returns the operation that writes a record. */
export function put<K extends Kind>(kind: K, record: RecordOf<K>): Operation {
  return { put: `${prefix}${kind}/${record.id}`, value: JSON.stringify(record) }
}

/** Returns the operation that deletes a record. */
export function remove(kind: Kind, id: string): Operation {
  return { delete: `${prefix}${kind}/${id}` }
}

/** Returns the operation that writes the roster. */
export function putRoster(roster: Roster): Operation {
  return put('roster', { id: 'current', roster })
}

/** Returns a roster after the part of its migration that needs the records. */
export function completeRoster(roster: Roster, { entries }: Records): Roster {
  return rosterSchema.parse(fillLedger(roster, entries))
}

/** Returns the condition that a record is unchanged since `records` were read. */
export function unchanged({ revision }: Records, kind: Kind, id: string): Comparison {
  return { key: `${prefix}${kind}/${id}`, modifiedBy: revision }
}

/** Returns the number of voters that the operator has chosen. */
export function wantedVoters({ setting }: Records): 3 | 5 {
  return setting.find(({ id }) => id === 'voters')?.value === 5 ? 5 : 3
}

/** Returns the ids of the hosts that stay and may vote. A host whose record is unreadable keeps its vote. */
export function stayingHosts({ host, unreadable }: Records): readonly string[] {
  return [
    ...host.flatMap(({ id, state, noVote }) => (state === 'member' && noVote !== true ? id : [])),
    ...unreadable.flatMap((name) => /^host\/(.*)/.exec(name)?.[1] ?? []),
  ]
}

/** Reads all records. @throws StoreError */
export async function readRecords(client: Pick<EtcdCalls, 'range'>): Promise<Records> {
  const { entries, revision } = await client.range({ key: prefix, end: `${prefix.slice(0, -1)}0` })
  const unreadable: string[] = []
  const list = <T>(kind: Kind, schema: z.ZodType<T>) =>
    entries
      .filter(({ key }) => key.startsWith(`${prefix}${kind}/`))
      .flatMap(({ key, value }) => {
        const record = parseRecord(schema, value)
        if (record === undefined) unreadable.push(key.slice(prefix.length))
        return record ?? []
      })
  return {
    revision,
    unreadable,
    entries,
    host: list('host', schemas.host),
    setting: list('setting', schemas.setting),
    roster: list('roster', schemas.roster),
  }
}

function parseRecord<T>(schema: z.ZodType<T>, text: string): T | undefined {
  try {
    return schema.parse(JSON.parse(text))
  } catch {
    return undefined
  }
}

/** Writes any number of records, without conditions. @throws StoreError */
export async function writeRecords(
  client: Pick<EtcdCalls, 'txn'>,
  operations: readonly Operation[],
): Promise<void> {
  for (let at = 0; at < operations.length; at += batchSize)
    await client.txn([], operations.slice(at, at + batchSize))
}
