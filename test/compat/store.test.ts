/** Tests that every store backend opens the complete data of each released version. */

import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { kinds } from '../../topology/model.ts'
import { parseObject } from '../../topology/parse.ts'
import { importToEtcd } from '../../topology/store/etcd/import.ts'
import { openReplicaFile } from '../../topology/store/etcd/replica.ts'
import { openLevelDbStore, openLevelReplica } from '../../topology/store/leveldb.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Change, Store } from '../../topology/store/store.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { checkRules } from '../../topology/validate/validate.ts'
import { open } from '../cli/bench.ts'
import { ScaleWorld } from '../topology/scale.ts'
import { fixtureOf, type Release, releases } from './releases.ts'

const read = (release: Release, name: string) => readFileSync(fixtureOf(release, name), 'utf8')

/** Unpacks the state directory that the release's agent wrote. */
function unpack(t: ExecutionContext, release: Release): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-compat-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const words = ['-xzf', fixtureOf(release, 'state.tar.gz'), '-C', dir]
  t.is(spawnSync('tar', words).status, 0)
  return dir
}

/** Returns the release's export in the current format. */
async function expected(release: Release): Promise<string> {
  const store = await openMemoryStore()
  await importText(store, read(release, 'export.jsonl'))
  return exportText(store)
}

/** Returns one change for each object of a store. */
function changesOf(store: Store): readonly Change[] {
  return kinds.flatMap((kind) =>
    store.list(kind).map((value) => {
      const again = parseObject(kind, JSON.parse(JSON.stringify(value)))
      // The type checker cannot see that the kind and the value match.
      return { kind, id: value.id, value: again, before: undefined } as Change
    }),
  )
}

/** The kinds that only the CLI commands created. The fixture's Docker networks share the other kinds. */
const commanded = [
  ...['rule', 'dhcpSubnet', 'dhcpHost', 'qosPolicy', 'traceRequest', 'loadBalancer', 'vip'],
  ...['balancerPool', 'poolMember', 'healthMonitor', 'mirror', 'bgpPeer', 'bgpNetwork'],
  ...['tunnelZone', 'zoneMember'],
]

/** Returns the objects that the commands created, without generated ids and the results of health checks. */
function withoutIds(store: Store): readonly string[] {
  return kinds
    .filter((kind) => commanded.includes(kind))
    .flatMap((kind) => store.list(kind).map((value) => `${kind} ${JSON.stringify(value)}`))
    .map((text) => text.replaceAll(/[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|host-1/g, 'ID'))
    .map((text) => text.replace(/,"status":"\w+"/, ''))
    .sort()
}

for (const release of releases) {
  test(`the store of ${release} opens completely and is unchanged when reopened`, async (t) => {
    const dir = join(unpack(t, release), 'store')
    const text = await expected(release)
    for (let times = 0; times < 2; times++) {
      const store = await openLevelDbStore(dir)
      t.is(exportText(store), text)
      await store.transact((draft) => draft.put('bridge', { id: 'new', adminUp: true }))
      await store.transact((draft) => draft.delete('bridge', 'new'))
      await store.close()
    }
  })

  test(`each object of ${release} is accepted when it is written back`, async (t) => {
    const store = await openMemoryStore()
    await importText(store, read(release, 'export.jsonl'))
    const changes = changesOf(store)
    t.true(changes.length > 50)
    const objects = new Objects()
    objects.apply(changes)
    for (const change of changes)
      t.notThrows(() => checkRules([change], objects), `${change.kind} ${change.id}`)
  })

  test(`a replica written by ${release} is resumed`, async (t) => {
    const dir = join(unpack(t, release), 'store')
    const level = await openLevelReplica(dir)
    await level.write(7, [], '{"cluster":"a1","revision":7}')
    await level.close()
    const { file, snapshot, origin } = await openReplicaFile(dir)
    t.deepEqual(origin, { cluster: 'a1', revision: 7 })
    t.is(exportText(snapshot.objects), await expected(release))
    await file.close()
  })

  test(`the topology of ${release} can be imported into etcd`, async (t) => {
    const world = new ScaleWorld({ hosts: 1, ports: 0, networkPorts: 1, networkHosts: 1 })
    const { store } = await world.openWhole(0)
    const text = read(release, 'export.jsonl')
    await world.settle(() => importToEtcd(world.etcd.client(), text))
    t.true(await world.clock.until(() => store.list('bridge').length > 0, 5_000))
    t.is(exportText(store), await expected(release))
    await world.close()
  })

  test(`the commands of ${release} create the same objects`, async (t) => {
    const bench = await open(t)
    for (const line of read(release, 'topology.cli').split('\n').filter(Boolean))
      t.notRegex(await bench.run(line), /^error/, line)
    const before = await openMemoryStore()
    await importText(before, read(release, 'export.jsonl'))
    const then = new Set(withoutIds(before))
    t.deepEqual(
      withoutIds(bench.store).filter((line) => !then.has(line)),
      [],
    )
  })
}
