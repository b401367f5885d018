/** The migration of a cluster without a ledger. test/compat/cluster.test.ts has the files of real releases. */
import { sign } from 'node:crypto'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { RosterDraft } from '../../cluster/access/draft.ts'
import { offerRoster } from '../../cluster/access/exchange.ts'
import { isSigned } from '../../cluster/access/signature.ts'
import type { MemberView } from '../../cluster/host.ts'
import { clusterFiles } from '../../cluster/membership.ts'
import { readRecords } from '../../cluster/registry.ts'
import { type Roster, rosterSchema } from '../../cluster/roster.ts'
import { createAuthority } from '../../cluster/x509.ts'
import type { EtcdCalls } from '../../topology/store/etcd/client.ts'

const idOf = (digit: string) => `${digit.repeat(8)}-0000-0000-0000-000000000000`
const serialOf = (digit: string) => digit.repeat(32)
const token = { id: 'abcdef', digest: 'digest', expiresMs: 1e15 }
const earlier = {
  generation: 1,
  version: 4,
  members: [{ id: '1', host: idOf('1'), address: '192.0.2.1', isVoter: true, isDown: false }],
  contacts: [],
  revoked: [serialOf('a')],
}

/** A voter that has decoded the earlier roster, and an etcd with the records of that time. */
async function startVoter(t: ExecutionContext) {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-migration-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const files = clusterFiles(dir)
  const authority = await createAuthority()
  mkdirSync(files.folder)
  for (const file of [files.ca, files.certificate]) writeFileSync(file, authority.certificate)
  for (const file of [files.caKey, files.key]) writeFileSync(file, authority.key)
  const membership = { roster: rosterSchema.parse(earlier) }
  const adopt = (roster: Roster) => Object.assign(membership, { roster })
  const member = { host: { files }, membership, adopt } as unknown as MemberView

  const stored = new Map<string, string>()
  const put = (kind: string, record: Record<string, unknown>) =>
    stored.set(`/midonet-cluster/${kind}/${record.id}`, JSON.stringify(record))
  const host = { name: 'host', address: '192.0.2.1', state: 'member', sinceMs: 0 }
  for (const digit of '123') put('host', { ...host, id: idOf(digit), serial: serialOf(digit) })
  put('revoked', { id: serialOf('3'), sinceMs: 1 })
  put('token', { ...token, used: 0 })
  put('roster', { id: 'current', roster: { ...earlier, version: 6 } })
  const client = {
    range: async () => ({ entries: [...stored].map(([key, value]) => ({ key, value })) }),
    async txn(...[, operations]: Parameters<EtcdCalls['txn']>) {
      for (const operation of operations)
        if ('put' in operation) stored.set(operation.put, operation.value)
        else stored.delete(operation.delete)
      return { succeeded: true }
    },
  } as unknown as EtcdCalls
  const commit = async () => new RosterDraft(member, await readRecords(client)).commit(client)
  return { member, authority, stored, put, commit }
}

test('the first change of a roster takes over the hosts, tokens and revocations of the records', async (t) => {
  const { member, authority, stored, commit } = await startVoter(t)
  t.is(await commit(), 'done')
  const { roster } = member.membership
  t.true(isSigned(roster, authority.certificate))
  t.like(roster, { version: 7, revoked: [serialOf('a'), serialOf('3')] })
  t.deepEqual(JSON.parse(JSON.stringify(roster.ledger)), {
    hosts: [...'12'].map((digit) => ({ id: idOf(digit), serial: serialOf(digit), hadKey: true })),
    tokens: [token],
    formerAuthorities: [],
  })
  t.notRegex([...stored.keys()].join(), /token/)
  t.is(await commit(), 'unchanged')
})

test('the records count only once, even if the earlier roster is written back', async (t) => {
  const { member, put, commit } = await startVoter(t)
  await commit()
  const { ledger, revoked } = member.membership.roster
  put('roster', { id: 'current', roster: { ...earlier, version: 20 } })
  put('token', { ...token, id: '123456' })
  put('revoked', { id: serialOf('2'), sinceMs: 2 })
  t.is(await commit(), 'done')
  t.deepEqual(
    [member.membership.roster.ledger, member.membership.roster.revoked],
    [ledger, revoked],
  )
})

test('a roster without a ledger is adopted only with its signature', async (t) => {
  const { member, authority } = await startVoter(t)
  const newer = { ...earlier, version: 5 }
  t.false(offerRoster(member, rosterSchema.parse(newer)))
  const text = Buffer.from(`MidoNet roster\n${JSON.stringify(newer)}`)
  const signature = sign('sha256', text, authority.key).toString('base64')
  const signed = rosterSchema.parse({ ...newer, signature })
  t.false(offerRoster(member, { ...signed, version: 6 }))
  t.true(offerRoster(member, signed))
  t.is(member.membership.roster.version, 5)
})
