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
import { fixtureOf, type NumberedRelease } from '../../compat/releases.ts'
import { missingFrom, parseLines, shapeOf } from '../../compat/shape.ts'
import { must } from '../../lab/cluster/commands.ts'
import { Engine } from '../../lab/engine.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { WallClock } from '../../lab/wall-clock.ts'
import { eventually } from '../../wait.ts'

const release = '472bb45'
const read = (name: string) => readFileSync(fixtureOf(release, name))
const readJson = (from: NumberedRelease, name: string) =>
  JSON.parse(readFileSync(fixtureOf(from, name), 'utf8'))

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

test.serial(
  `on the state of ${release}, status --json has every key of that release`,
  async (t) => {
    const before = JSON.parse(read('status.json').toString())
    // The interfaces that the stored bindings name.
    const ports: { interface: string }[] = before.endpoints
    const links = [...ports.map((port) => port.interface), 'gns3in', 'gns3out']
    const script = `tar -xzf "$0" -C /var/lib/midonet
for link; do ip link add "$link" up type veth peer name "p-$link"; ip link set "p-$link" up; done`
    const engine = await Engine.start([], {}, async (machine) => {
      const state = fixtureOf(release, 'state.tar.gz')
      t.like(await machine.run('sh', '-ec', script, state, ...links), { code: 0 })
    })
    t.teardown(() => engine.close())
    // Names come from Docker, and this engine knows none of the stored networks.
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.90.0.0/24', 'new')
    await engine.sleeper('box', 'new')
    const status = async () => JSON.parse((await engine.midonet('status', '--json')).stdout)
    const missing = async () => missingFrom(shapeOf(await status()), shapeOf(before))
    await eventually(t, missing, [])
    const now = await engine.status()
    t.is(now.host.id, before.host.id)
    for (const { name: _, ...stored } of before.networks)
      t.like(
        now.networks.find(({ id }) => id === stored.id),
        stored,
      )
  },
)

/** Starts an agent on the state of a release, and checks its networks, histories and observation. */
async function assertSurvives(
  t: ExecutionContext,
  from: NumberedRelease,
  counts: { readonly events: number; readonly flows: number },
): Promise<Engine> {
  const engine = await Engine.open()
  t.teardown(() => engine.close())
  const archive = fixtureOf(from, 'state.tar.gz')
  t.like(await engine.run('tar', '-xzf', archive, '-C', '/var/lib/midonet'), { code: 0 })
  const linesOf = async (name: string) =>
    parseLines((await engine.run('cat', `/var/lib/midonet/${name}`)).stdout)
  const events = await linesOf('events')
  const flows = [...(await linesOf('refused-traffic')), ...(await linesOf('allowed-traffic'))]
  t.deepEqual({ events: events.length, flows: flows.length }, counts)
  // The agent omits old connections, so it starts a minute after the release's agent stopped.
  const clock = new WallClock()
  t.teardown(() => clock.close())
  const stoppedMs = Date.parse(Object(events.at(-1)).time)
  clock.set(Math.round((stoppedMs - Date.now()) / 1000) + 60)
  await engine.startAgent('022', clock.settings)

  const before = readJson(from, 'status.json')
  const now = await engine.status()
  t.is(now.host.id, before.host.id)
  // The names come from Docker, which does not run here.
  for (const { name: _, ...network } of before.networks)
    t.like(
      now.networks.find(({ id }) => id === network.id),
      network,
    )
  for (const { container: _, network: __, ...endpoint } of before.endpoints)
    t.like(
      now.endpoints.find(({ id }) => id === endpoint.id),
      endpoint,
    )

  const listed = parseLines(await must(engine, 'events', '--json'))
  t.deepEqual(listed.slice(0, events.length), events)
  t.like(listed[events.length], { sequence: events.length + 1 })
  const listedFlows: unknown[] = JSON.parse(await must(engine, 'flows', '--json')).flows
  for (const flow of flows)
    t.true(
      listedFlows.some((listed) => isDeepStrictEqual(listed, flow)),
      JSON.stringify({ flow, listedFlows }),
    )
  t.regex(await must(engine, 'policy', 'suggest', 'trial'), /watched[\s\S]*192\.0\.2\.2:80/)
  return engine
}

test.serial('the networks, histories and observation of ff1e547d survive a start', async (t) => {
  await assertSurvives(t, 'ff1e547d', { events: 84, flows: 3 })
})

test.serial(
  'the state of 5b55d543 survives a start, with its stored list and its reports',
  async (t) => {
    const engine = await assertSurvives(t, '5b55d543', { events: 82, flows: 5 })
    const stored = (name: string) => readJson('5b55d543', `json/${name}.json`)
    // The exit status of a report with denials is 1.
    const policy = async (...words: string[]) =>
      JSON.parse((await engine.midonet('policy', ...words, '--json')).stdout)
    const [{ name, entries }] = stored('policy-ls')
    t.like(await policy('ls'), [
      { name, entries, users: [{ kind: 'container', direction: 'egress' }] },
    ])
    t.deepEqual(await policy('report', 'job'), stored('run-report'))
    // This container was running when its agent stopped, so its record now has a gap.
    const { container, id, started, lines } = stored('policy-report')
    t.like(await policy('report', 'app'), { container, id, started, lines, isComplete: false })
  },
)
