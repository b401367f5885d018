/** The upkeep of a real etcd that has reached its quota, or whose file is mostly free. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { EtcdAdmins } from '../../../cluster/etcd/admin.ts'
import { findEtcd } from '../../../cluster/etcd/binary.ts'
import { maintainMembers } from '../../../cluster/etcd/maintenance.ts'
import { ports } from '../../../cluster/roster.ts'
import { eventually } from '../../wait.ts'

test('a full database accepts writes again, and a sparse one shrinks', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-upkeep-'))
  const url = `http://127.0.0.1:${ports.store}`
  const words = [
    `--data-dir=${folder}`,
    `--quota-backend-bytes=${8 << 20}`,
    `--listen-client-urls=${url}`,
    `--advertise-client-urls=${url}`,
  ]
  const etcd = spawn(findEtcd() ?? 'etcd', words, { stdio: 'ignore' })
  const admins = new EtcdAdmins({})
  t.teardown(async () => {
    admins.close()
    etcd.kill('SIGKILL')
    await once(etcd, 'exit')
    rmSync(folder, { recursive: true })
  })
  await eventually(
    t,
    () => admins.statusAt('127.0.0.1'),
    (status) => status?.leader !== undefined,
  )
  const admin = admins.at('127.0.0.1')
  const write = () => admin.client.txn([], [{ put: 'key', value: 'x'.repeat(200_000) }])
  const voters = async () => [{ admin, status: await admin.status() }]
  const fill = async () => {
    for (let count = 0; count < 1_000; count++) await write()
  }
  await t.throwsAsync(fill, { code: 'NO_SPACE' })
  await eventually(t, async () => (await admin.alarmed('full')).length, 1)
  await maintainMembers(await voters())
  for (let count = 0; count < 15; count++) await write()
  await admin.client.compact((await admin.status()).revision)
  await eventually(
    t,
    async () => (await write()) && admin.status(),
    ({ size, used }) => size > 2 * used,
  )
  const { size } = await admin.status()
  await maintainMembers(await voters())
  t.true((await admin.status()).size >= size)
  await maintainMembers(await voters(), 2 ** 20)
  t.true((await admin.status()).size < size / 2)
})
