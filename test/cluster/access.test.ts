/** The parts of a cluster's access control that need no etcd. test/system/cluster/access.test.ts has the rest. */
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { changeCredentials, settleCredentials } from '../../cluster/access/credential-change.ts'
import {
  isAuthentic,
  isSigned,
  signRoster,
  signSuccession,
} from '../../cluster/access/signature.ts'
import { newKey, publicKeyOf } from '../../cluster/credentials.ts'
import { clusterFiles, saveMembership } from '../../cluster/membership.ts'
import type { Roster } from '../../cluster/roster.ts'
import { readIfExists } from '../../files/file.ts'

const host = '11111111-1111-1111-1111-111111111111'
const roster: Roster = {
  generation: 1,
  version: 4,
  members: [{ id: '1', host, address: '192.0.2.1', isVoter: true, isDown: false }],
  contacts: [],
  revoked: ['4'.repeat(32)],
  ledger: {
    hosts: [{ id: host, serial: '5'.repeat(32), noVote: true }],
    tokens: [],
    formerAuthorities: [],
  },
}

test('a signature covers every field of a roster, and survives another order of the fields', (t) => {
  const key = newKey()
  const signed = signRoster(roster, key)
  const holds = (signed: Roster) => isSigned(signed, publicKeyOf(key))
  t.true(holds(Object.fromEntries(Object.entries(signed).reverse()) as Roster))
  t.false(isSigned(signed, publicKeyOf(newKey())))
  const changes: readonly Partial<Roster>[] = [
    { generation: 2 },
    { version: 5 },
    { members: roster.members.map((member) => ({ ...member, address: '192.0.2.2' })) },
    { contacts: ['192.0.2.2'] },
    { revoked: [] },
    { ledger: { hosts: [], tokens: [], formerAuthorities: [] } },
    {
      ledger: { hosts: [{ id: host, serial: '5'.repeat(32) }], tokens: [], formerAuthorities: [] },
    },
    { signature: undefined },
  ]
  for (const change of changes) t.false(holds({ ...signed, ...change }), JSON.stringify(change))
})

test('the announcement of an authority cannot be altered', (t) => {
  const succession = signSuccession({ ca: 'one', generation: 2, address: '192.0.2.1' }, newKey())
  t.true(isAuthentic(succession))
  const changes = [
    { ca: 'two' },
    { generation: 3 },
    { address: '192.0.2.2' },
    { signer: publicKeyOf(newKey()) },
    { signer: 'no key' },
  ]
  for (const change of changes) t.false(isAuthentic({ ...succession, ...change }))
})

test('an interrupted change of the authority is undone, unless its membership is saved', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-access-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const files = clusterFiles(dir)
  const save = (generation: number) =>
    saveMembership(files, {
      format: 1,
      address: '192.0.2.1',
      subnet: '192.0.2.1/24',
      encrypts: false,
      replicated: 1,
      roster: { ...roster, generation },
    })
  const state = () => [readFileSync(files.ca, 'utf8'), readIfExists(files.caKey)]
  const replace = () => {
    for (const file of [files.ca, files.caKey]) writeFileSync(file, 'new')
  }
  mkdirSync(files.folder)
  writeFileSync(files.ca, 'old')
  save(1)
  await t.throwsAsync(
    changeCredentials(files, 1, async () => {
      replace()
      throw new RangeError('etcd did not start')
    }),
  )
  t.deepEqual(state(), ['old', undefined])
  // The process ends during the work, and the next one starts.
  for (const [generation, expected] of [
    [1, ['old', undefined]],
    [2, ['new', 'new']],
  ] as const) {
    void changeCredentials(files, 1, () => new Promise(() => {}))
    replace()
    save(generation)
    settleCredentials(files)
    t.deepEqual(state(), [...expected])
  }
})
