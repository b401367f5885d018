/** A start and a join beside older agents, which listeners on loopback addresses play. */
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { greet } from '../../cluster/bootstrap.ts'
import { Cluster } from '../../cluster/cluster.ts'
import { fingerprintOf, newKey, publicKeyOf } from '../../cluster/credentials.ts'
import type { ClusterDependencies } from '../../cluster/host.ts'
import { clusterFiles, readMembership } from '../../cluster/membership.ts'
import { checkOtherAgents } from '../../cluster/outdated.ts'
import { ClusterService, type Handlers } from '../../cluster/service.ts'
import { newToken } from '../../cluster/token.ts'
import { createAuthority, issue } from '../../cluster/x509.ts'
import { readSettings } from '../../core/settings.ts'
import type { MonitoredLinks } from '../../datapath/link.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import { formatRead, oldestPeer } from '../../topology/host-format.ts'
import { FakeDocker } from '../driver/fake-docker.ts'
import { fixture } from '../fixture.ts'
import { scopeOf } from '../runtime/scope.ts'

const authorityOf = fixture(createAuthority)
const links = {
  list: () => [],
  addresses: () => [],
  addresses6: () => [],
} as unknown as MonitoredLinks
const remedy = /upgrade all hosts to 0\.3\.0 first, or stop all older agents$/
// The port is fixed, so each process has addresses of its own.
const addressOf = (index: number) =>
  `127.${1 + 16 * index + ((process.pid >> 16) & 15)}.${(process.pid >> 8) & 255}.${process.pid & 255}`
const idOf = (index: number) => `0000000${index}-0000-0000-0000-000000000000`

async function credentialsOf(index: number) {
  const authority = await authorityOf()
  const key = newKey()
  const subject = { host: idOf(index), addresses: [addressOf(index)], publicKey: publicKeyOf(key) }
  return { ca: authority.certificate, key, cert: await issue(authority, subject, 3_600_000) }
}

async function serve(t: ExecutionContext, index: number, handlers: Partial<Handlers>) {
  const service = new ClusterService(handlers as Handlers, t.fail)
  await service.serve(addressOf(index), await credentialsOf(index))
  t.teardown(() => service.close())
}

const serveFormat = (t: ExecutionContext, index: number, format: number | undefined) =>
  serve(t, index, { candidate: async () => ({ host: idOf(index), format }) })

/** Writes the files of host 0 as version 0.1.0 does. Hosts 1 and 2 are voters, 3 is a learner, and 4 has no seat. */
async function writeMember(t: ExecutionContext) {
  const dir = fs.mkdtempSync(join(tmpdir(), 'midonet-outdated-'))
  t.teardown(() => fs.rmSync(dir, { recursive: true }))
  const files = clusterFiles(dir)
  const { ca, cert, key } = await credentialsOf(0)
  const members = [0, 1, 2, 3].map((index) => {
    const place = { host: idOf(index), address: addressOf(index) }
    return { id: String(index), ...place, isVoter: index < 3, isDown: false }
  })
  const roster = { generation: 1, version: 1, members, contacts: [addressOf(4)], revoked: [] }
  const place = { address: addressOf(0), subnet: '127.0.0.0/8' }
  const membership = { format: 1, ...place, encrypts: false, roster, replicated: 1 }
  const snapshot = join(files.snapshots, '2026-01-01T000000.000Z.json')
  fs.mkdirSync(files.snapshots, { recursive: true })
  fs.writeFileSync(snapshot, JSON.stringify({ authority: await authorityOf() }))
  fs.writeFileSync(files.membership, JSON.stringify(membership))
  fs.writeFileSync(files.ca, ca)
  fs.writeFileSync(files.certificate, cert)
  fs.writeFileSync(files.key, key)
  return { dir, files }
}

function contentOf(dir: string): readonly string[] {
  return fs.readdirSync(dir, { recursive: true, encoding: 'utf8' }).map((name) => {
    const path = join(dir, name)
    return `${name} ${fs.statSync(path).isFile() ? fs.readFileSync(path, 'utf8') : ''}`
  })
}

test.serial('a member refuses to start beside older agents, and changes no file', async (t) => {
  const { dir } = await writeMember(t)
  await serveFormat(t, 1, oldestPeer.format)
  await serveFormat(t, 2, 8)
  await serveFormat(t, 3, undefined)
  await serveFormat(t, 4, 8)
  const before = contentOf(dir)
  const settings = { ...readSettings({}), stateDir: dir, runDir: dir }
  const host = { settings, timers: {}, links, hostId: idOf(0), client: new FakeDocker().client }
  const cluster = new Cluster(scopeOf(t), { ...host, restart: () => t.fail() })
  const { message } = await t.throwsAsync(cluster.start(new DeletionGuard()), { message: remedy })
  t.true(message.includes(` on ${[2, 3, 4].map(addressOf).sort().join(', ')} is older`), message)
  t.deepEqual(contentOf(dir), before)
})

test.serial('hosts that are down or current do not prevent a start', async (t) => {
  const { files } = await writeMember(t)
  await serveFormat(t, 1, oldestPeer.format)
  await serveFormat(t, 4, formatRead + 1)
  const member = { host: { files, hostId: idOf(0) }, membership: readMembership(files) }
  await t.notThrowsAsync(checkOtherAgents(member as Parameters<typeof checkOtherAgents>[0]))
})

test.serial('a host does not send its token to an older voter', async (t) => {
  let version = ''
  const { certificate: ca } = await authorityOf()
  await serve(t, 1, { hello: async () => ({ protocol: 1, version, nowMs: Date.now(), ca }) })
  const token = newToken([addressOf(1)], fingerprintOf(ca))
  const join = () => greet({ links } as unknown as ClusterDependencies, token, () => {})
  for (version of ['0.1.0', '0.2.0']) await t.throwsAsync(join(), { message: remedy })
  for (version of ['0.3.0', '0.10.0', '1.2.0']) t.is((await join()).voter, addressOf(1))
})
