/** The recorded cluster of each release, which was stopped on all hosts, and a cluster in which an older agent runs. */
import { readdirSync, readFileSync } from 'node:fs'
import { basename } from 'node:path'
import test from 'ava'
import { parseBackup } from '../../../cluster/backup.ts'
import { readStoredCluster } from '../../../cluster/etcd/database.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'
import { exportedKinds, importText } from '../../../topology/store/transfer.ts'
import {
  recordedHosts,
  recordedPath,
  recordedText,
  unpackState,
} from '../../compat/cluster-fixture.ts'
import { numberedReleases } from '../../compat/releases.ts'
import { must, outputOf } from '../../lab/cluster/commands.ts'
import {
  bundledEtcd,
  clusterDir,
  connectAs,
  dataOf,
  outer,
  startSingleHosts,
  stateDir,
} from '../../lab/cluster/etcd.ts'
import { form, settle, slowMs } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

/** Returns the objects of a backup, without those that describe the machines. */
async function objectsOf(backup: string, bridge = 'saved-'): Promise<readonly string[]> {
  const store = await openMemoryStore()
  await importText(store, parseBackup(backup).topology)
  return exportedKinds
    .flatMap((kind) =>
      store
        .list(kind)
        .map((value) => `${kind} ${kind === 'host' ? value.id : JSON.stringify(value)}`),
    )
    .map((line) => line.replace(/saved-\w+/, bridge))
}

/** Returns the recorded objects that a voter's cluster lacks. `bridge` is the expected name of the marking bridge. */
async function missingOn(voter: Engine, recorded: string, bridge: string) {
  const backup = await must(voter, 'cluster', 'backup', '-')
  const present = new Set(await objectsOf(backup, '$&'))
  return (await objectsOf(recorded, bridge)).filter((line) => !present.has(line))
}

const rosterOf = (host: Engine) =>
  JSON.parse(readFileSync(outer(host, `${clusterDir}/cluster.json`), 'utf8')).roster

for (const release of numberedReleases)
  test.serial(
    `the state, token, snapshot and backup of a cluster of ${release} work`,
    async (t) => {
      const at = await startSingleHosts(t, 5, {
        etcd: bundledEtcd(),
        prepare(host, index) {
          const name = recordedHosts[index]
          if (name !== undefined) unpackState(release, name, outer(host, stateDir))
        },
      })
      const [first, joiner] = [at(1), at(5)]
      const { generation, revoked } = parseBackup(recordedText(release, 'backup.json'))
      t.deepEqual(await settle(at(4), 3, 4), ['h1', 'h2', 'h3'])
      t.deepEqual(await missingOn(first, recordedText(release, 'snapshot.json'), 'saved-state'), [])
      for (const host of [1, 2, 3, 4].map(at)) {
        await eventually(t, () => rosterOf(host).ledger?.hosts.length, 4)
        t.like(rosterOf(host), { generation, revoked })
      }
      // The etcd of version 0.1.0 has stored the voters that joined as learners.
      for (const host of [1, 2, 3].map(at))
        await eventually(t, () => readStoredCluster(outer(host, dataOf(host)))?.learners.length, 0)

      await must(joiner, 'cluster', 'join', recordedText(release, 'token.txt'))
      await settle(joiner, 3, 5)

      for (const kind of ['backup', 'snapshot'] as const) {
        await must(first, 'cluster', 'restore', '--force', recordedPath(release, `${kind}.json`))
        const recorded = recordedText(release, `${kind}.json`)
        t.deepEqual(await missingOn(first, recorded, `saved-${kind}`), [])
        t.deepEqual(rosterOf(first).revoked, revoked)
        for (const host of [2, 3, 4, 5].map(at)) {
          // An agent does not answer while it changes to the restored store.
          const bridges = async () => JSON.stringify(await host.objects('bridge').catch(() => []))
          await eventually(t, bridges, new RegExp(`saved-${kind}`), slowMs)
        }
      }
      await settle(joiner, 3, 5)
    },
  )

test.serial('a host does not join while an older agent runs on any host', async (t) => {
  const at = await startSingleHosts(t, 2)
  const token = await form([at(1)])
  // An agent that announces no format is older than all that do.
  const store = connectAs(t, at(1), 1)
  const { entries } = await store.range({ key: '/midonet/', end: '/midonet0' })
  const { key = '', value = '' } = entries.find(({ key }) => key.includes('/hostAlive/')) ?? {}
  const rename = (text: string) => text.replace(basename(key), 'older')
  await store.txn([], [{ put: rename(key), value: rename(value) }])
  t.regex(await outputOf(at(2), 'cluster', 'join', token), /the agent on older is older than/)
  t.deepEqual(readdirSync(outer(at(2), clusterDir)), [])
})
