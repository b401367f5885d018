/** The reading of a container from Podman's files, which must fail instead of missing a label or a network. */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import initSqlite from 'sql.js'
import { readContainer } from '../../cli/cni/podman/container.ts'
import { readRow } from '../../cli/cni/podman/database.ts'
import { findPodman } from '../../cli/cni/podman/process.ts'

const egress = 'org.midonet.egress'
const shop = { name: 'shop', id: '1', driver: 'midonet', options: { [egress]: 'none' } }

function folder(t: ExecutionContext) {
  const dir = mkdtempSync(`${tmpdir()}/midonet-podman-`)
  t.teardown(() => rmSync(dir, { recursive: true }))
  const write = (name: string, content: string | Uint8Array) => {
    mkdirSync(dirname(`${dir}/${name}`), { recursive: true })
    writeFileSync(`${dir}/${name}`, content)
  }
  return { dir, write }
}

/** Stores a container with the id `c`. */
async function store(t: ExecutionContext, config: object) {
  const { dir, write } = folder(t)
  const made = new (await initSqlite()).Database()
  made.run(
    'CREATE TABLE ContainerConfig (ID, JSON); CREATE TABLE DBConfig (GraphRoot, GraphDriver)',
  )
  made.run("INSERT INTO ContainerConfig VALUES ('c', ?)", [Buffer.from(JSON.stringify(config))])
  made.run("INSERT INTO DBConfig VALUES (?, 'overlay')", [dir])
  write('db.sql', made.export())
  made.close()
  const database = `${dir}/db.sql`
  const read = (args: readonly string[] = [], env = {}, id = 'c') =>
    readContainer({ database, args }, id, shop, { HOME: dir, ...env })
  return { dir, write, database, read }
}

test("Podman's database is that of the nearest caller that has one open", (t) => {
  const { dir, write } = folder(t)
  const add = (pid: string, parent: number, file: string) => {
    write(`${pid}/status`, `Name:\tx\nPPid:\t${parent}\n`)
    write(`${pid}/cmdline`, 'podman\0run')
    mkdirSync(`${dir}/${pid}/fd`)
    symlinkSync(file, `${dir}/${pid}/fd/3`)
  }
  add('self', 3, '/own/db.sql')
  add('3', 2, 'pipe:[1]')
  add('2', 0, '/storage/db.sql (deleted)')
  t.deepEqual(findPodman(dir), { database: '/storage/db.sql (deleted)', args: ['podman', 'run'] })
  rmSync(`${dir}/2/fd/3`)
  t.is(findPodman(dir), undefined)
  rmSync(`${dir}/2/fd`, { recursive: true })
  t.throws(() => findPodman(dir))
})

test("Podman's labels are read with those of the image, in any spelling of its keys", async (t) => {
  const labels = { [egress]: 'any', 'midonet.ingress': 'none' }
  const config = { labels: { ...labels, a: 'b' }, rootfsImageID: 'i', newNetworks: { shop: {} } }
  const { read, write } = await store(t, config)
  t.like(await read(), { imageLabels: undefined })
  write(`overlay-images/i/=${btoa('sha256:i')}`, `{"CONFIG":{"labelſ":{"${egress}":"any"}}}`)
  t.deepEqual(await read(), {
    labels,
    imageLabels: { [egress]: 'any' },
    networks: [{ name: 'shop', isMidonet: true, options: {}, defaults: shop.options }],
  })
})

test("a network of Podman is MidoNet's only if the directory with this network says so", async (t) => {
  const orderedNetworks = ['shop', 'back', 'plain', 'podman'].map((name) => ({ name }))
  const { dir, read, write } = await store(t, { orderedNetworks })
  for (const [place, id] of Object.entries({ right: '1', stale: '2' })) {
    write(`${place}/shop.json`, JSON.stringify({ ...shop, id }))
    write(`${place}/back.json`, '{"driver":"midonet"}')
    write(`${place}/plain.json`, `{"driver":"${place === 'right' ? 'bridge' : 'midonet'}"}`)
  }
  const own = async (...given: Parameters<typeof read>) =>
    (await read(...given)).networks.flatMap(({ name, isMidonet }) => (isMidonet ? name : []))
  const stale = `--network-config-dir=${dir}/stale`
  t.deepEqual(await own([stale]), ['shop'])
  t.deepEqual(await own([stale, '--network-config-dir', `${dir}/right`]), ['shop', 'back'])
  write('.config/containers/containers.conf.d/a.conf', `network_config_dir = "${dir}/right"`)
  t.deepEqual(await own([stale]), ['shop', 'back'])
})

test("a read of Podman's database waits for the end of a transaction", async (t) => {
  const { database, write } = await store(t, { name: 'before' })
  write('db.sql-journal', 'pages')
  await t.throwsAsync(readRow(database, 'c', 30), { message: /a transaction does not end/ })
  const after = await store(t, { name: 'after' })
  const reading = readRow(database, 'c')
  await new Promise(setImmediate)
  write('db.sql', readFileSync(after.database))
  rmSync(`${database}-journal`)
  t.deepEqual((await reading).config, { name: 'after' })
})

test("each failed read of Podman's database is an error", async (t) => {
  const fails = (reading: Promise<unknown>, message: RegExp) => t.throwsAsync(reading, { message })
  const { database, read, write } = await store(t, { newNetworks: { shop: {} } })
  await fails(read([], {}, 'other'), /whose database is .*db.sql: it lacks the container/)
  write('db.sql', readFileSync(database).fill(2, 18, 20))
  await fails(read(), /write-ahead log; run: sqlite3/)
  write('db.sql', 'x'.repeat(4096).replaceAll('x', 'ab'))
  await fails(read(), /not a database/)
  rmSync(database)
  await fails(read(), /ENOENT/)
  for (const config of [{}, { labels: [], newNetworks: { shop: {} } }])
    await fails((await store(t, config)).read(), /the format is unknown/)
})
