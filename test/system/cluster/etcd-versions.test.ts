/** Changes of etcd's version, and the etcd of version 0.1.0, which runs as root. */
import { readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import test from 'ava'
import { readStoredCluster } from '../../../cluster/etcd/database.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { must, mustType, obey } from '../../lab/cluster/commands.ts'
import { killServices } from '../../lab/cluster/docker-hosts.ts'
import {
  assertUnprivileged,
  bundledEtcd,
  clusterDir,
  dataOf,
  etcdPid,
  installProgram,
  installVersionOnly,
  keepsMajority,
  outer,
  startVoters,
} from '../../lab/cluster/etcd.ts'
import { clusterOf, problemsOf, settle, waitForProblem } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

const release = () => releasedProgram('ff1e547d')
/** The programs of Debian 12 and of version 0.1.0. */
const etcd34 = '/usr/bin/etcd'
const etcd3516 = () => join(dirname(release()), '../libexec', process.arch, 'etcd')

const versionOf = async (host: Engine) =>
  (await clusterOf(host))?.hosts.find(({ isLocal }) => isLocal)?.etcdVersion ?? ''
const storedOf = (host: Engine) => readStoredCluster(outer(host, dataOf(host)))
const userOf = async (host: Engine) =>
  (await host.run('ps', '-o', 'uid=', await etcdPid(host))).stdout.trim()

test.serial(
  'a skipped version and a downgrade are not attempted, and their remedies work',
  async (t) => {
    const one = (await startVoters(t, 1))(1)
    const first = await etcdPid(one)
    installVersionOnly(one, '3.6.5')
    t.regex(
      await waitForProblem(one, 'cluster-etcd-version-held'),
      /cannot skip.*install etcd 3\.5/,
    )
    t.is(await etcdPid(one), first)

    await must(one, 'cli', '-e', 'chain create name before-upgrade')
    installProgram(one, bundledEtcd())
    await eventually(t, () => versionOf(one), /^3\.5/)
    t.regex(
      await mustType(one, `cat ${(await clusterOf(one))?.lastSnapshot?.path}`),
      /before-upgrade/,
    )
    await eventually(t, () => storedOf(one)?.version, '3.5.0')

    await killServices(one)
    installProgram(one, etcd34)
    await one.startAgent()
    t.regex(await waitForProblem(one, 'cluster-etcd-version'), /downgrade; install etcd 3\.5 again/)
    installProgram(one, bundledEtcd())
    await eventually(t, () => problemsOf(one), {})

    installProgram(one, etcd34)
    await obey(one, await waitForProblem(one, 'cluster-etcd-version-held'))
    await eventually(t, () => versionOf(one), /^3\.4/)
    t.regex(await must(one, 'cli', '-e', 'chain list'), /before-upgrade/)
    await eventually(t, () => problemsOf(one), {})
  },
)

test.serial(
  'a cluster of 0.1.0 drops its privileges, rolls back, and gets its learners repaired',
  async (t) => {
    const at = await startVoters(t, 3, { program: release() })
    const [one, voters] = [at(1), [1, 2, 3].map(at)]
    const switchTo = async (host: Engine, program?: string) => {
      await host.stopAgent()
      await host.startAgent('077', undefined, program)
    }
    const crl = () => readFileSync(outer(one, `${clusterDir}/revoked.crl`), 'latin1')
    t.regex(crl(), /^-----BEGIN/)
    for (const host of voters) installProgram(host, etcd3516())
    const root = await etcdPid(one)
    await killServices(at(3))
    await switchTo(one)
    t.regex(await waitForProblem(one, 'cluster-restart-pending'), /h3 is down/)
    t.is(await etcdPid(one), root)
    t.notRegex(crl(), /BEGIN/)
    await at(3).startAgent('077', undefined, release())
    await eventually(t, () => userOf(one), /^[1-9]/)
    await settle(one, 3, 3)

    await switchTo(one, release())
    await eventually(t, () => userOf(one), '0')
    await settle(one, 3, 3)
    t.is(await mustType(one, 'pgrep -c -f "^[^ ]*/etcd --data-dir"'), '1')

    const upgrade = async () => {
      await Promise.all(voters.map((host) => switchTo(host)))
      for (const host of voters) await waitFor('the user', () => userOf(host), /^[1-9]/, 90_000)
    }
    t.true(await keepsMajority(one, upgrade))
    await settle(one, 3, 3)
    for (const host of voters) await assertUnprivileged(t, host)

    t.is(storedOf(one)?.learners.length, 2)
    installVersionOnly(one, '3.6.5')
    t.regex(await waitForProblem(one, 'cluster-etcd-version-held'), /as learners; install 3\.5\.26/)
    for (const host of voters) installProgram(host, bundledEtcd())
    for (const host of voters) {
      await eventually(t, () => versionOf(host), /^3\.5\.(2[6-9]|[3-9]\d)/, 90_000)
      await eventually(t, () => storedOf(host)?.learners.length, 0)
    }
    for (const host of voters) await eventually(t, () => problemsOf(host), {})
  },
)

test.serial('three voters go from 3.4 to 3.5 at once, and back through a restore', async (t) => {
  const voters = [1, 2, 3].map(await startVoters(t, 3))
  const [one] = voters as [Engine]
  await must(one, 'cli', '-e', 'chain create name kept')
  const upgrade = async () => {
    for (const host of voters) installProgram(host, bundledEtcd())
    for (const host of voters)
      await waitFor('the version', () => storedOf(host)?.version, '3.5.0', 90_000)
  }
  t.true(await keepsMajority(one, upgrade))
  for (const host of voters) installProgram(host, etcd34)
  await obey(one, await waitForProblem(one, 'cluster-etcd-version-held'))
  await settle(one, 3, 3)
  for (const host of voters) {
    await eventually(t, () => problemsOf(host), {})
    t.regex(await versionOf(host), /^3\.4/)
    t.regex(await must(host, 'cli', '-e', 'chain list'), /kept/)
  }
})
