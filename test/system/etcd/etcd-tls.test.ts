/** Certificates that expire and are replaced while a store is open, and the reasons why members are unreachable. */
import { copyFileSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { formatProblem } from '../../../problems/index.ts'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { issueClient, user } from '../../lab/etcd/etcd-secure.ts'
import { eventually } from '../../wait.ts'

const deprecations: string[] = []
process.on('warning', ({ message }) => deprecations.push(message))

async function begin(t: ExecutionContext, members: number) {
  const cluster = await EtcdCluster.start(members, '127.0.0.1', true)
  const dir = mkdtempSync(join(tmpdir(), 'midonet-tls-'))
  t.teardown(async () => {
    await cluster.stop()
    rmSync(dir, { recursive: true, force: true })
  })
  const caFile = cluster.settings.MIDONET_STORE_CA ?? ''
  const issue = (name: string, leftS: number) => issueClient(caFile, join(dir, name), leftS)
  return { cluster, issue, access: { caFile, user: user.name, password: user.password } }
}

test.serial('an expiring certificate is reported, and its successor is used at once', async (t) => {
  const { cluster, issue, access } = await begin(t, 1)
  const files = issue('own', 6)
  const store = await openEtcdStore(cluster.url, { ...access, ...files })
  t.teardown(() => store.close())
  const codes = () => store.warnings.map(({ code }) => code)
  t.deepEqual(codes(), ['store-certificate-expiring'])
  await eventually(t, codes, ['store-certificate-expired'])
  await cluster.kill(0)
  cluster.run(0)
  await cluster.healthy()
  await eventually(t, () => store.problem?.code, 'store-unreachable')

  const next = issue('next', 80_000)
  copyFileSync(next.certFile, files.certFile)
  await eventually(t, codes, ['store-certificate-unusable', 'store-certificate-expired'])
  t.log(store.problem, store.warnings.map(formatProblem))
  copyFileSync(next.keyFile, files.keyFile)
  await eventually(t, () => [store.problem, ...codes()], [undefined])
  await store.transact((draft) => draft.put('bridge', { id: 'a', adminUp: true }))
  t.deepEqual(deprecations, [])
})

test.serial("a member's certificate must have the address that the client dials", async (t) => {
  const { cluster, issue, access } = await begin(t, 2)
  const [first, second] = cluster.ports
  await cluster.kill(1)
  // The first is the same member, under an address that its certificate lacks.
  const endpoints = [`[::ffff:127.0.0.1]:${first}`, `127.0.0.1:${second}`]
  const client = new EtcdClient({ ...access, ...issue('own', 80_000), endpoints })
  t.teardown(() => client.close())
  const { message } = await t.throwsAsync(client.range({ key: '/midonet/head' }))
  t.log(message)
  t.regex(message, new RegExp(`:${first}: .*altnames.*; 127.0.0.1:${second}: .*ECONNREFUSED`))
})
