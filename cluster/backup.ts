/** Backups of a cluster: one file with the topology at one revision, the hosts and the certificate authority. */
import { createPrivateKey, X509Certificate } from 'node:crypto'
import { z } from 'zod'
import { migrateBackup } from '../migrations/cluster-ledger.ts'
import type { Store } from '../topology/store/store.ts'
import { exportText } from '../topology/store/transfer.ts'
import { newestRoster } from './access/draft.ts'
import { readAuthority } from './credentials.ts'
import { refuse } from './error.ts'
import { type ClusterDependencies, isEncrypted, withEtcd } from './host.ts'
import type { ClusterMembership } from './membership.ts'
import { completeRoster, hostRecordSchema, readRecords, wantedVoters } from './registry.ts'
import { ledgerSchema, serialSchema, voterAddresses } from './roster.ts'

/** Tokens are omitted, so that a restore does not revive a revoked one. */
const backupSchema = z.object({
  midonet: z.literal('cluster'),
  format: z.literal(1),
  created: z.iso.datetime(),
  generation: z.int(),
  encrypts: z.boolean(),
  voters: z.union([z.literal(3), z.literal(5)]),
  authority: z.object({ certificate: z.string(), key: z.string() }),
  hosts: z.array(hostRecordSchema),
  revoked: z.array(serialSchema),
  ledger: ledgerSchema,
  /** In the format of `midonet store export`. */
  topology: z.string(),
})

/** The content of a backup. */
export type Backup = z.infer<typeof backupSchema>

/** Returns a backup of the current state. @throws ApiError on a host without a vote; StoreError without a quorum */
export async function createBackup(
  host: ClusterDependencies,
  membership: ClusterMembership,
  store: Store,
): Promise<string> {
  const { roster } = membership
  const encrypts = isEncrypted(host, membership)
  const authority =
    readAuthority(host.files) ??
    refuse(
      `only a voter has the key of the cluster; run the command on ${voterAddresses(roster).join(' or ')}`,
    )
  const records = await withEtcd(host, membership, readRecords)
  // This waits until the replica is current.
  await store.check(() => {})
  const { revoked, ledger } = completeRoster(newestRoster({ host, membership }, records), records)
  const backup: Backup = {
    midonet: 'cluster',
    format: 1,
    created: new Date().toISOString(),
    generation: roster.generation,
    encrypts,
    voters: wantedVoters(records),
    authority,
    hosts: [...records.host],
    revoked,
    ledger: { ...ledger, tokens: [] },
    topology: exportText(store),
  }
  return `${JSON.stringify(backup)}\n`
}

/** Parses a backup. The messages never quote it, because it contains a key. @throws ApiError */
export function parseBackup(text: string): Backup {
  if (/^\s*\{"midonet":"topology"/.test(text))
    refuse('the file is the backup of a single host; restore it with midonet restore')
  try {
    const backup = backupSchema.parse(migrateBackup(JSON.parse(text)))
    const { certificate, key } = backup.authority
    if (new X509Certificate(certificate).checkPrivateKey(createPrivateKey(key))) return backup
  } catch {
    // The message follows.
  }
  const [, format] = /"midonet":\s*"cluster",\s*"format":\s*(\d+)/.exec(text.slice(0, 100)) ?? []
  if (format === undefined) refuse('the file is not from midonet cluster backup')
  return refuse(
    format === '1'
      ? 'the backup is incomplete or was modified; use another copy'
      : 'the backup is from a later version; upgrade this host first',
  )
}
