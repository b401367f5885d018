/** The encryption of a host without the setting `encrypt`, across starts of its agent. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { type ChoosingHost, chooseEncryption } from '../../cluster/encryption/default.ts'
import { generateKey } from '../../cluster/encryption/key.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'

const on = { encrypt: 'on', isEncryptedOnly: true, codes: [] }
const clear = { encrypt: undefined, isEncryptedOnly: false, codes: [] }
const notChosen = ['encryption-not-chosen']

async function world(t: ExecutionContext) {
  const stateDir = mkdtempSync(join(tmpdir(), 'midonet-default-'))
  t.teardown(() => rmSync(stateDir, { recursive: true, force: true }))
  const store = await openMemoryStore()
  const addToZone = (host: string) =>
    store.transact((draft) => {
      draft.put('host', { id: host, name: host })
      draft.put('tunnelZone', { id: 'z', encapsulation: 'vxlan' })
      draft.put('zoneMember', { id: `z_${host}`, zone: 'z', host, address: `192.0.2.${host[1]}` })
    })
  const addKey = (id: string, mode: 'migrate' | 'on') =>
    store.transact((draft) => {
      const place = { address: `198.19.128.${id[1]}/20`, endpoint: `192.0.2.${id[1]}:51872` }
      draft.put('hostKey', { id, publicKey: generateKey().publicKey, mode, ...place })
    })
  const start = async (given: Partial<ChoosingHost['settings']> = {}, isManaged = false) => {
    const scope = scopeOf(t)
    const settings = { store: 'etcd://h1:2379', underlay: '192.0.2.0/24', stateDir, ...given }
    const choice = chooseEncryption(scope, { settings, store, hostId: 'h1', isManaged })
    await scope.health.check()
    return { ...choice, codes: await codesOf(scope) }
  }
  return { stateDir, addToZone, addKey, start }
}

test('a new host on an own etcd encrypts, also after it was added to a zone in the clear', async (t) => {
  const { addToZone, start } = await world(t)
  t.deepEqual(await start(), on)
  await addToZone('h1')
  t.deepEqual(await start(), on)
  t.deepEqual(await start({ encrypt: 'off' }), { ...clear, encrypt: 'off' })
  t.deepEqual(await start(), { ...clear, codes: notChosen })
})

test('a host keeps the tunnels that the store has, and asks for a choice', async (t) => {
  const { addToZone, addKey, start } = await world(t)
  await addToZone('h1')
  t.deepEqual(await start(), { ...clear, codes: notChosen })
  await addKey('h1', 'migrate')
  t.deepEqual(await start(), { ...clear, encrypt: 'migrate', codes: notChosen })
  await addKey('h1', 'on')
  t.deepEqual(await start(), on)
})

test('a new host does not follow a cluster into the clear', async (t) => {
  const { addToZone, addKey, start } = await world(t)
  await addToZone('h2')
  t.deepEqual(await start(), { ...on, codes: notChosen })
  await addKey('h2', 'migrate')
  t.deepEqual(await start(), on)
})

test('a host without an underlay needs no WireGuard, and uses no zone in the clear', async (t) => {
  const { addToZone, start } = await world(t)
  const closed = { ...on, encrypt: undefined }
  t.deepEqual(await start({ underlay: undefined }), closed)
  await addToZone('h1')
  t.deepEqual(await start({ underlay: undefined }), {
    ...closed,
    codes: ['encryption-zone-unused'],
  })
})

test('a single host and a member of a managed cluster have no default to choose', async (t) => {
  const { addToZone, start } = await world(t)
  t.deepEqual(await start({}, true), clear)
  t.deepEqual(await start({ store: 'leveldb:/store' }), clear)
  await addToZone('h1')
  t.deepEqual(await start({}, true), clear)
  t.deepEqual(await start({ store: 'leveldb:/store' }), clear)
})

test('an unreadable record of the default opens no zone', async (t) => {
  const { stateDir, addToZone, start } = await world(t)
  await addToZone('h1')
  mkdirSync(join(stateDir, 'encrypts-by-default'))
  t.deepEqual(await start(), { ...on, codes: ['file-read-failed'] })
})
