/** The cluster and the encryption on a single host, and their reaction to records and files that are unreadable. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Cluster, stopEtcd } from '../../cluster/cluster.ts'
import { startEncryption } from '../../cluster/encryption/feature.ts'
import { type ClusterCore, startCluster } from '../../cluster/feature.ts'
import { readRecords, stayingHosts } from '../../cluster/registry.ts'
import { writePidFile } from '../../core/host/pid-file.ts'
import { readSettings } from '../../core/settings.ts'
import type { MonitoredLinks } from '../../datapath/link.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { DeletionGuard } from '../../topology/deletion-guard.ts'
import type { EtcdCalls } from '../../topology/store/etcd/client.ts'
import { FakeDocker } from '../driver/fake-docker.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { addHost } from './cluster-world.ts'

function folder(t: ExecutionContext): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-cluster-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  return dir
}

test('a single host sets no timer, reports a failed pass, and closes its store last', async (t) => {
  const dir = folder(t)
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const settings = { ...readSettings({}), stateDir: dir, runDir: dir, store: 'memory:' }
  let failure: Error | undefined = new Error('the kernel does not respond')
  const find = () => {
    if (failure !== undefined) throw failure
  }
  const links = { find } as unknown as MonitoredLinks
  const host = { settings, timers: {}, links, hostId: 'h1' }
  const cluster = new Cluster(scope, { ...host, client: new FakeDocker().client, restart() {} })
  const store = await cluster.openStore(settings, new DeletionGuard())
  const core = {
    ...host,
    store,
    docker: { events: new Emitter() },
    gateway: { async settled() {} },
    forwarding: { isForwarding: true },
  }
  // A single host uses no other part of the core.
  await startCluster(scope, core as unknown as ClusterCore, cluster)
  const { status } = await startEncryption(scope, core)
  await clock.advance(0)
  t.deepEqual(await codesOf(scope), ['encryption-failed'])
  failure = undefined
  await scope.health.check()
  t.deepEqual([await codesOf(scope), status?.()], [[], { encryption: undefined }])
  const passes = () => scope.loops.map((loop) => loop.passes)
  const before = passes()
  await clock.advance(3_600_000)
  t.deepEqual(passes(), before)
  scope.onClose(() => store.transact((draft) => addHost(draft, 'h1')))
  await scope.close()
  await t.throwsAsync(async () => store.transact((draft) => addHost(draft, 'h2')), {
    code: 'CLOSED',
  })
})

test('a host whose record is unreadable stays in the cluster, and hides no other record', async (t) => {
  const entries = Object.entries({
    'host/damaged': '{',
    'host/later': '{"state":"of a later version"}',
    'setting/voters': '{"id":"voters","value":5}',
  }).map(([name, value]) => ({ key: `/midonet-cluster/${name}`, value }))
  const client = { range: async () => ({ entries, revision: 1 }) }
  const records = await readRecords(client as unknown as EtcdCalls)
  t.deepEqual(records.unreadable, ['host/damaged', 'host/later'])
  t.deepEqual(stayingHosts(records), ['damaged', 'later'])
  t.deepEqual(records.setting, [{ id: 'voters', value: 5 }])
})

test('etcd does not count as stopped if its PID file is unreadable', async (t) => {
  const dir = folder(t)
  mkdirSync(join(dir, 'etcd.pid'))
  await t.throwsAsync(stopEtcd({ stateDir: dir, runDir: dir }), { code: 'EISDIR' })
})

test('a PID file that can be neither written nor removed does not stop the agent', (t) => {
  const dir = folder(t)
  mkdirSync(join(dir, 'agent.pid'))
  t.notThrows(() => writePidFile(dir))
})
