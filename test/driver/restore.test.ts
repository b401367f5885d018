/** The restore of a backup into a store whose networks and containers have changed since. */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { restoreRunningHost } from '../../backup/backup.ts'
import { Client } from '../../cli/client.ts'
import { kinds } from '../../topology/model.ts'
import { exportText } from '../../topology/store/transfer.ts'
import { openSession } from '../cli/bench.ts'
import { fixtureOf, releases } from '../compat/releases.ts'
import {
  dockerId,
  endpointBody,
  hostId,
  joinBody,
  networkBody,
  refBody,
  startAgent,
} from './agent.ts'

const [shop, lab, shop2] = [dockerId(1), dockerId(2), dockerId(3)]
const [web, db, late] = [dockerId(0x10000), dockerId(0x20000), dockerId(0x30000)]
const inWeb = { 'org.midonet.security-groups': 'web' }

/** A host with the network `shop`, whose containers `web` and `db` are in the security group `web`. */
async function world(t: ExecutionContext) {
  const { store, links, call, dir, apiSocketPath } = await startAgent(t)
  const client = new Client({ socketPath: apiSocketPath })
  t.teardown(() => client.close())
  const { run } = openSession(client, false)
  const docker = async (name: string, body: object) =>
    t.is((await call(`NetworkDriver.${name}`, body)).body?.Err, undefined, name)
  const network = (id: string, subnet: string, router: string) =>
    docker('CreateNetwork', networkBody({ id, subnet, options: { 'org.midonet.router': router } }))
  const start = async (on: string, id: string, address: string, options = {}) => {
    await docker('CreateEndpoint', endpointBody(on, id, address, { options }))
    await docker('Join', joinBody(on, id))
  }
  const stop = async (on: string, id: string) => {
    for (const name of ['Leave', 'DeleteEndpoint']) await docker(name, refBody(on, id))
  }
  await store.transact((draft) => draft.put('host', { id: hostId, name: 'h' }))
  await run('chain create name web; chain web add rule proto tcp dst-port 80 type accept')
  await network(shop, '10.3.0.0/24', 'site')
  await start(shop, web, '10.3.0.2/24', inWeb)
  await start(shop, db, '10.3.0.3/24', inWeb)
  const settings = { store: 'leveldb:', stateDir: dir }
  const restore = (text: string, id = hostId) =>
    restoreRunningHost({ settings, store, links, hostId: id }, text)
  const ids = (kind: 'endpoint' | 'network') => store.list(kind).map(({ id }) => id)
  return { store, dir, run, docker, network, start, stop, restore, ids }
}

test('a restore undoes changes to the configuration in one commit, and can be undone itself', async (t) => {
  const { store, run, restore } = await world(t)
  const backup = exportText(store)
  await run(`chain web delete rule pos 1; router create name extra; port ${web} set state down`)
  const [changed, revision] = [exportText(store), store.revision]
  const { saved = '' } = await restore(backup)
  t.deepEqual([exportText(store), store.revision], [backup, revision + 1])
  await restore(readFileSync(saved, 'utf8'))
  t.is(exportText(store), changed)
})

test('containers and networks that changed after the backup stay as they are now', async (t) => {
  const { store, run, network, start, stop, restore } = await world(t)
  const backup = exportText(store)
  await stop(shop, db)
  await start(shop, late, '10.3.0.3/24', { ...inWeb, 'org.midonet.egress-rate': '1mbit' })
  await network(lab, '10.4.0.0/24', 'other')
  await start(lab, dockerId(0x40000), '10.4.0.2/24')
  const expected = exportText(store)
  await run('chain web delete rule pos 1')
  await restore(backup)
  t.is(exportText(store), expected)
})

test("a network that was created again gets the backup's router and its settings", async (t) => {
  const { store, run, docker, network, start, stop, restore, ids } = await world(t)
  await run('chain create name guard; router site set infilter guard')
  const backup = exportText(store)
  await run('router site clear infilter')
  for (const id of [web, db]) await stop(shop, id)
  await docker('DeleteNetwork', { NetworkID: shop })
  await network(shop2, '10.3.0.0/24', 'site')
  await start(shop2, late, '10.3.0.2/24', inWeb)
  await restore(backup)
  t.deepEqual([ids('network'), ids('endpoint')], [[shop2], [late]])
  const router = store.get('router', store.get('network', shop2)?.router ?? '')
  t.is(store.get('chain', router?.inboundChain ?? '')?.name, 'guard')
  t.deepEqual(
    store.list('addressGroup').map(({ addresses }) => addresses),
    [['10.3.0.2']],
  )
})

test('a lost store gets the containers that still have their interfaces', async (t) => {
  const { store, stop, restore, ids } = await world(t)
  const backup = exportText(store)
  await stop(shop, db)
  await store.transact((draft) => {
    for (const kind of kinds)
      if (kind !== 'host') for (const { id } of store.list(kind)) draft.delete(kind, id)
  })
  await restore(backup)
  t.deepEqual([ids('network'), ids('endpoint')], [[shop], [web]])
  t.not(store.get('binding', web), undefined)
})

test('a restore that cannot succeed changes and saves nothing', async (t) => {
  const { store, dir, run, start, restore } = await world(t)
  const backup = exportText(store)
  await run('chain create name new')
  await start(shop, late, '10.3.0.4/24', { 'org.midonet.security-groups': 'new' })
  const { revision } = store
  await t.throwsAsync(restore(backup), {
    message: /security group new, which the backup lacks; stop/,
  })
  await t.throwsAsync(restore(backup, 'rebuilt'), { message: /another id; .* stop the agent/ })
  for (const lines of [1, 5])
    await t.throwsAsync(restore(backup.split('\n').slice(0, lines).join('\n')), {
      message: /the file is incomplete/,
    })
  t.is(store.revision, revision)
  t.false(readdirSync(dir).includes('replaced'))
})

test('only the last ten replaced topologies are kept', async (t) => {
  const { store, dir, restore } = await world(t)
  const saved: string[] = []
  while (saved.length < 12) {
    const { saved: file = '' } = await restore(exportText(store))
    if (!saved.includes(file)) saved.push(file)
  }
  t.deepEqual(
    readdirSync(join(dir, 'replaced')).map((name) => join(dir, 'replaced', name)),
    saved.slice(2),
  )
})

for (const release of releases)
  test(`an export of ${release} can be restored`, async (t) => {
    const { store, links, dir } = await startAgent(t)
    const text = readFileSync(fixtureOf(release, 'export.jsonl'), 'utf8')
    const id = /"kind":"host","value":\{"id":"([^"]+)"/.exec(text)?.[1]
    const settings = { store: 'leveldb:', stateDir: dir }
    await restoreRunningHost({ settings, store, links, hostId: id }, text)
    t.is(store.list('network').length, text.split('"kind":"network"').length - 1)
    t.is(store.list('vip').length, text.split('"kind":"vip"').length - 1)
  })
