/** A real agent, and a real etcd, start from what the releases stored. */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { gunzipSync } from 'node:zlib'
import test from 'ava'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'
import { exportText, importText } from '../../../topology/store/transfer.ts'
import { fixtureOf } from '../../compat/releases.ts'
import { missingFrom, parseLines, shapeOf } from '../../compat/shape.ts'
import { Engine } from '../../lab/engine.ts'
import { EtcdCluster } from '../../lab/etcd-cluster.ts'
import { must } from '../../lab/managed-cluster.ts'
import { eventually } from '../../wait.ts'

const release = '472bb45'
const read = (name: string) => readFileSync(fixtureOf(release, name))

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

test.serial('the networks, histories and observation of ff1e547d survive a start', async (t) => {
  const stored = (name: string) => readFileSync(fixtureOf('ff1e547d', name), 'utf8')
  const engine = await Engine.open()
  t.teardown(() => engine.close())
  const archive = fixtureOf('ff1e547d', 'state.tar.gz')
  t.like(await engine.run('tar', '-xzf', archive, '-C', '/var/lib/midonet'), { code: 0 })
  const linesOf = async (name: string) =>
    parseLines((await engine.run('cat', `/var/lib/midonet/${name}`)).stdout)
  const events = await linesOf('events')
  const flows = [...(await linesOf('refused-traffic')), ...(await linesOf('allowed-traffic'))]
  t.is(events.length, 84)
  t.is(flows.length, 3)
  await engine.startAgent()

  const before = JSON.parse(stored('status.json'))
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
      listedFlows.some((one) => isDeepStrictEqual(one, flow)),
      JSON.stringify({ flow, listedFlows }),
    )
  t.regex(await must(engine, 'policy', 'suggest', 'trial'), /watched[\s\S]*192\.0\.2\.2:80/)
})
