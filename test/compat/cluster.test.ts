/** Tests that the files of each release's managed cluster open. released-cluster.test.ts starts agents on them. */
import { X509Certificate } from 'node:crypto'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { isSigned } from '../../cluster/access/signature.ts'
import { parseBackup } from '../../cluster/backup.ts'
import {
  digestOf,
  fingerprintOf,
  ownIdentity,
  readAuthority,
  readCredentials,
} from '../../cluster/credentials.ts'
import { readStoredCluster } from '../../cluster/etcd/database.ts'
import { EtcdProcess } from '../../cluster/etcd/process.ts'
import { clusterFiles, readMembership } from '../../cluster/membership.ts'
import { voterAddresses } from '../../cluster/roster.ts'
import { clusterIdOf, SnapshotHistory } from '../../cluster/snapshots.ts'
import { parseToken } from '../../cluster/token.ts'
import { migrateSnapshots } from '../../migrations/cluster-snapshots.ts'
import { openReplicaFile } from '../../topology/store/etcd/replica.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Reader } from '../../topology/store/store.ts'
import { importText } from '../../topology/store/transfer.ts'
import { recordedHosts, recordedText, unpackState } from './cluster-fixture.ts'
import { type NumberedRelease, numberedReleases } from './releases.ts'

/** Version 0.1.0 has no ledger, and signs no roster. */
const withoutLedger: NumberedRelease = 'ff1e547d'

function openHost(t: ExecutionContext, release: NumberedRelease, name: string) {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-compat-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  unpackState(release, name, dir)
  const files = clusterFiles(dir)
  const membership = readMembership(files)
  if (membership === undefined) throw new RangeError(`${name} is not a member`)
  return { dir, files, roster: membership.roster, ...readCredentials(files), ...ownIdentity(files) }
}

function assertTopology(t: ExecutionContext, reader: Reader, bridge: string): void {
  const names = (kind: 'host' | 'removedHost' | 'bridge') =>
    reader.list(kind).map(({ name }) => name)
  t.deepEqual(names('host').sort(), [...recordedHosts])
  t.deepEqual(names('removedHost'), ['h5'])
  t.deepEqual(names('bridge').sort(), [bridge, 'shop'])
  t.is(reader.list('endpoint').length, 2)
}

for (const release of numberedReleases) {
  test(`the state of each host in a cluster of ${release} opens`, async (t) => {
    for (const name of recordedHosts) {
      const { dir, files, roster, ca, id, serial } = openHost(t, release, name)
      t.like(roster, { members: { length: 3 }, revoked: { length: 1 } })
      t.is(isSigned(roster, ca), release !== withoutLedger)
      t.is(
        roster.ledger.hosts.find((host) => host.id === id)?.serial,
        release === withoutLedger ? undefined : serial,
      )
      const seat = roster.members.find(({ host }) => host === id)
      t.is(seat?.isVoter, name === 'h4' ? undefined : true)
      t.is(readAuthority(files) !== undefined, name !== 'h4')
      if (seat !== undefined) {
        const data = new EtcdProcess(files, dir).dataOf(roster.generation, seat.id)
        t.is(readStoredCluster(data)?.version, '3.5.0')
      }
      const replica = await openReplicaFile(join(dir, 'replica'))
      await replica.file.close()
      assertTopology(t, replica.snapshot.objects, 'saved-state')
    }
  })

  test(`the certificates in a cluster of ${release} are valid on any date`, (t) => {
    for (const name of recordedHosts) {
      const { ca, cert } = openHost(t, release, name)
      const [authority, own] = [new X509Certificate(ca), new X509Certificate(cert)]
      t.true(own.verify(authority.publicKey))
      for (const { validFrom, validTo } of [authority, own])
        t.regex(`${validFrom} to ${validTo}`, /2025 GMT to .* 9999 GMT$/)
    }
  })

  test(`the token of ${release} names its cluster`, (t) => {
    const { roster, ca } = openHost(t, release, 'h1')
    const { addresses, fingerprint, id, secret } = parseToken(recordedText(release, 'token.txt'))
    t.deepEqual(addresses.toSorted(), voterAddresses(roster).toSorted())
    t.is(fingerprint, fingerprintOf(ca))
    if (release === withoutLedger) return
    t.like(
      roster.ledger.tokens.find((token) => token.id === id),
      { digest: digestOf(secret), expiresMs: Date.UTC(9999, 0) },
    )
  })

  for (const kind of ['backup', 'snapshot'] as const)
    test(`the ${kind} of a cluster of ${release} has its hosts, keys and topology`, async (t) => {
      const backup = parseBackup(recordedText(release, `${kind}.json`))
      const { files, roster } = openHost(t, release, 'h1')
      t.deepEqual(backup.authority, readAuthority(files))
      t.deepEqual(backup.revoked, roster.revoked)
      t.deepEqual(
        backup.ledger.hosts.map(({ id, serial }) => `${id} ${serial}`).sort(),
        backup.hosts.map(({ id, serial }) => `${id} ${serial}`).sort(),
      )
      t.deepEqual(backup.hosts.map(({ name }) => name).sort(), [...recordedHosts])
      const store = await openMemoryStore()
      await importText(store, backup.topology)
      assertTopology(t, store, `saved-${kind}`)
    })

  test(`the snapshots of ${release} stay in the history of their cluster`, (t) => {
    const { files, ca } = openHost(t, release, 'h1')
    migrateSnapshots(files.snapshots)
    const history = new SnapshotHistory(files.snapshots)
    history.add(clusterIdOf(ca), 'new')
    const texts = history.list(clusterIdOf(ca)).map(({ path }) => readFileSync(path, 'utf8'))
    t.deepEqual(texts.slice(0, 2), ['new', recordedText(release, 'snapshot.json')])
    t.is(texts.length, 3)
  })
}
