/** The migration of old objects in each kind of store, and the rejection of later formats. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { ClassicLevel } from 'classic-level'
import { parseObject } from '../../topology/parse.ts'
import { Digest } from '../../topology/store/digest.ts'
import { ObjectDecoder } from '../../topology/store/etcd/decode.ts'
import { openLevelDbStore } from '../../topology/store/leveldb.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Reader } from '../../topology/store/store.ts'
import { readExport } from '../../topology/store/transfer.ts'

const member = 'a'.repeat(64)
const source = `${member}-source6`
const accept = { kind: 'accept' }
const uplink = {
  id: 'u',
  router: 'r',
  host: 'h',
  interface: 'mu0',
  hostAddress: '169.254.4.1/30',
  hostMac: '02:00:00:00:00:01',
}
const modeRule = (name: string, position: number, src: string) => ({
  id: `u-out-${name}`,
  chain: 'u-out',
  position,
  condition: { src: { is: src } },
  action: accept,
})
const binding = { host: 'h', interface: 'eth1' }

/** The uplink precedes its rules, so that no order of the objects is assumed. */
const old: readonly (readonly [string, { id: string } & Record<string, unknown>])[] = [
  ['uplink', uplink],
  ['rule', modeRule('subnet-10.1.0.0-24', 1, '10.1.0.0/24')],
  ['rule', modeRule('link-of-e1', 2, '10.1.0.5/32')],
  ['rule', modeRule('own6-of-e2', 3, 'fd00::5/128')],
  ['binding', { ...binding, id: 'flooding', tunnelKey: 0x80_0001 }],
  ['binding', { ...binding, id: 'valid', tunnelKey: 7 }],
  ['chain', { id: source }],
  ['chain', { id: 'own-source6' }],
  ['rule', { id: `${source}-0`, chain: source, position: 0, action: { kind: 'drop' } }],
  ['rule', { id: 'jump', chain: 'c', position: 4, action: { kind: 'jump', chain: source } }],
]
const pairs = old.map(([kind, value]) => ({
  key: `/midonet/v1/${kind}/${value.id}`,
  value: JSON.stringify(value),
}))

function assertMigrated(t: ExecutionContext, reader: Reader): void {
  t.deepEqual(reader.get('uplink', 'u')?.egress, {
    subnets: [{ subnet: '10.1.0.0/24', mode: 'routed' }],
    endpoints: [
      { endpoint: 'e2', address: 'fd00::5', mode: 'routed' },
      { endpoint: 'e1', address: '10.1.0.5', mode: 'nat' },
    ],
  })
  t.deepEqual(reader.get('binding', 'flooding'), { ...binding, id: 'flooding' })
  t.is(reader.get('binding', 'valid')?.tunnelKey, 7)
  t.deepEqual(reader.list('chain'), [{ id: 'own-source6' }])
  t.deepEqual([...new Set(reader.list('rule').map(({ chain }) => chain))], ['u-out'])
  t.deepEqual(reader.list('unreadableObject'), [])
}

async function writeStore(t: ExecutionContext, format: number): Promise<string> {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-format-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const level = new ClassicLevel(dir)
  const digest = new Digest()
  for (const { key, value } of pairs) {
    await level.put(key, value)
    digest.change(key, undefined, value)
  }
  for (const [name, value] of Object.entries({ format, revision: 5, digest: digest.text }))
    await level.put(`/midonet/meta/${name}`, String(value))
  await level.close()
  return dir
}

const exportOf = (format: number) =>
  [{ midonet: 'topology', format }, ...old.map(([kind, value]) => ({ kind, value }))]
    .map((line) => JSON.stringify(line))
    .join('\n')

test('an embedded store is migrated on the disk when it is opened', async (t) => {
  const dir = await writeStore(t, 1)
  for (let times = 0; times < 2; times++) {
    const store = await openLevelDbStore(dir)
    assertMigrated(t, store)
    t.is(store.revision, 5)
    await store.close()
  }
  const level = new ClassicLevel(dir)
  t.is(await level.get(`/midonet/v1/chain/${source}`), undefined)
  await level.close()
})

test('an export is migrated when it is read', (t) => {
  const objects = new Objects()
  for (const { kind, value } of readExport(exportOf(1)).entries) objects.set(kind, value)
  assertMigrated(t, objects)
})

test('the objects of etcd are migrated in a snapshot and in a watch', (t) => {
  const [first = { key: '', value: '' }, ...others] = pairs
  const ways = [
    (decoder: ObjectDecoder) => [() => decoder.differences(pairs)],
    (decoder: ObjectDecoder) => [() => decoder.decode(pairs)],
    // A restore by an agent of 0.3.0 may change only the uplink.
    (decoder: ObjectDecoder) => [() => decoder.decode(others), () => decoder.decode([first])],
  ]
  for (const way of ways) {
    const objects = new Objects()
    const decoder = new ObjectDecoder(objects)
    for (const step of way(decoder)) objects.apply(step())
    assertMigrated(t, objects)
    t.deepEqual(decoder.differences(pairs), [], 'a further snapshot changes nothing')
  }
})

test('a new tunnel key with reserved bits is rejected', (t) => {
  for (const tunnelKey of [0x80_0001, 0x20_0000, 0x1f_ffff])
    t.throws(() => parseObject('binding', { ...binding, id: 'p', tunnelKey }), {
      message: /reserved bits; omit it/,
    })
})

test('a store or an export of a later format is rejected', async (t) => {
  const message = /has format 2, but this version supports up to 1; upgrade MidoNet/
  await t.throwsAsync(openLevelDbStore(await writeStore(t, 2)), { code: 'FORMAT', message })
  t.throws(() => readExport(exportOf(2)), { code: 'FORMAT', message })
})
