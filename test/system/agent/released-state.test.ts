/** A real agent, and a real etcd, start from what the release 472bb45 stored. */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { gunzipSync } from 'node:zlib'
import test from 'ava'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'
import { exportText, importText } from '../../../topology/store/transfer.ts'
import { fixtureOf } from '../../compat/releases.ts'
import { Engine } from '../../lab/engine.ts'
import { EtcdCluster } from '../../lab/etcd-cluster.ts'
import { eventually } from '../../wait.ts'

const release = '472bb45'
const read = (name: string) => readFileSync(fixtureOf(release, name))

/** The path and type of every value in a JSON document, such as `.networks[].mtu: number`. */
function shapeOf(value: unknown, path = ''): readonly string[] {
  if (Array.isArray(value))
    return [`${path}: array`, ...value.flatMap((one) => shapeOf(one, `${path}[]`))]
  const own = `${path}: ${typeof value}`
  // The keys of `drops` are the reasons of the packets that happened to be dropped.
  if (typeof value !== 'object' || value === null || path.endsWith('.drops')) return [own]
  return [own, ...Object.entries(value).flatMap(([key, one]) => shapeOf(one, `${path}.${key}`))]
}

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
    const missing = async () => {
      const now = shapeOf(await status())
      return [...new Set(shapeOf(before))].filter((key) => !now.includes(key))
    }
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
