/** A real agent, and a real etcd, start from what the releases stored. */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { gunzipSync } from 'node:zlib'
import test, { type ExecutionContext } from 'ava'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'
import { exportText, importText } from '../../../topology/store/transfer.ts'
import { contains } from '../../../values/lookup.ts'
import {
  fixtureOf,
  latestRelease,
  numberedReleases,
  type Release,
  releases,
} from '../../compat/releases.ts'
import { parseLines } from '../../compat/shape.ts'
import { must } from '../../lab/cluster/commands.ts'
import { Engine } from '../../lab/engine.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { WallClock } from '../../lab/wall-clock.ts'

const release = '472bb45'
const read = (name: string) => readFileSync(fixtureOf(release, name))
const readJson = (name: string) => JSON.parse(readFileSync(fixtureOf(latestRelease, name), 'utf8'))

test.serial(`the etcd snapshot of ${release} opens whole and accepts changes`, async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-snapshot-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  writeFileSync(join(folder, 'snapshot.db'), gunzipSync(read('etcd-snapshot.db.gz')))
  const etcd = await EtcdCluster.start(1)
  t.teardown(() => etcd.stop())
  await etcd.restore(join(folder, 'snapshot.db'))
  const store = await openEtcdStore(etcd.url)
  t.teardown(() => store.close())
  const exported = await openMemoryStore()
  await importText(exported, read('export.jsonl').toString())
  t.is(store.list('network').length, 4)
  t.is(exportText(store), exportText(exported))
  await store.transact((draft) => draft.put('bridge', { id: 'new', adminUp: true }))
  t.true(etcd.objects().has('bridge/new'))
})

/** The numbers of stored events and connections. The pre-release snapshots have no histories. */
const counts: Readonly<Record<Release, { readonly events: number; readonly flows: number }>> = {
  '544a776': { events: 0, flows: 0 },
  '472bb45': { events: 0, flows: 0 },
  ff1e547d: { events: 84, flows: 3 },
  '5b55d543': { events: 82, flows: 5 },
  '54dc4cf5': { events: 88, flows: 5 },
}

/** The kinds that only users change. The agent adapts many others to the host on which it starts. */
const userKinds = ['network', 'endpoint', 'loadBalancer', 'vip', 'mirror', 'policyList'] as const

/** Starts an agent on the state of a release, and checks its topology and its histories. */
async function assertSurvives(t: ExecutionContext, from: Release): Promise<Engine> {
  const engine = await Engine.open()
  t.teardown(() => engine.close())
  const archive = fixtureOf(from, 'state.tar.gz')
  t.like(await engine.run('tar', '-xzf', archive, '-C', '/var/lib/midonet'), { code: 0 })
  const textOf = async (name: string) =>
    (await engine.run('cat', `/var/lib/midonet/${name}`)).stdout
  const hostId = (await textOf('host-id')).trim()
  const events = parseLines(await textOf('events'))
  const flows = parseLines((await textOf('refused-traffic')) + (await textOf('allowed-traffic')))
  t.deepEqual({ events: events.length, flows: flows.length }, counts[from])
  // The agent omits old connections, so it starts a minute after the release's agent stopped.
  const clock = new WallClock()
  t.teardown(() => clock.close())
  const stoppedMs = Date.parse(Object(events.at(-1)).time) || Date.now()
  clock.set(Math.round((stoppedMs - Date.now()) / 1000) + 60)
  await engine.startAgent('022', clock.settings)

  t.is((await engine.status()).host.id, hostId)
  const exported = await openMemoryStore()
  await importText(exported, readFileSync(fixtureOf(from, 'export.jsonl'), 'utf8'))
  t.true(exported.list('vip').length > 0)
  for (const kind of userKinds) {
    const now = await engine.objects(kind)
    for (const stored of exported.list(kind))
      t.like(
        now.find(({ id }) => id === stored.id),
        JSON.parse(JSON.stringify(stored)),
        kind,
      )
  }

  const listed = parseLines(await must(engine, 'events', '--json'))
  t.deepEqual(listed.slice(0, events.length), events)
  t.like(listed[events.length], { sequence: events.length + 1 })
  const listedFlows: unknown[] = JSON.parse(await must(engine, 'flows', '--json')).flows
  for (const flow of flows)
    t.true(
      listedFlows.some((listed) => isDeepStrictEqual(listed, flow)),
      JSON.stringify({ flow, listedFlows }),
    )
  return engine
}

/** Checks the stored list, the reports of runs and the remembered options. */
async function assertSandboxes(t: ExecutionContext, engine: Engine): Promise<void> {
  // The exit status of a report with denials is 1.
  const policy = async (...words: string[]) =>
    JSON.parse((await engine.midonet('policy', ...words, '--json')).stdout)
  // Both releases have recorded the same list and the same job.
  const [{ name, entries }] = readJson('json/policy-ls.json')
  t.like(await policy('ls'), [{ name, entries }])
  const { container, hasDenials, isComplete, lines } = readJson('json/run-report.json')
  t.like(await policy('report', 'job'), { container, hasDenials, isComplete, lines })
  // This container was running when its agent stopped, so its record now has a gap.
  t.like(await policy('report', 'app'), { container: 'app', hasDenials: true, isComplete: false })
  const { stdout: records } = await engine.run('cat', '/var/lib/midonet/containers')
  t.regex(records, /"@npm db:80 git\.example\.com:443\/tls"/)
}

for (const from of releases)
  test.serial(`the state directory of ${from} survives a start`, async (t) => {
    const engine = await assertSurvives(t, from)
    if (!contains(numberedReleases, from)) return
    t.regex(await must(engine, 'policy', 'suggest', 'trial'), /watched[\s\S]*192\.0\.2\.2:80/)
    if (from !== 'ff1e547d') await assertSandboxes(t, engine)
  })
