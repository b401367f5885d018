/** Changes of etcd's version, and of its program in an upgrade from the latest release. */
import test from 'ava'
import { readStoredCluster } from '../../../cluster/etcd/database.ts'
import { latestRelease } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { must, mustType, obey } from '../../lab/cluster/commands.ts'
import { killServices } from '../../lab/cluster/docker-hosts.ts'
import {
  assertUnprivileged,
  bundledEtcd,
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

/** The program of Debian 12. */
const etcd34 = '/usr/bin/etcd'

const versionOf = async (host: Engine) =>
  (await clusterOf(host))?.hosts.find(({ isLocal }) => isLocal)?.etcdVersion ?? ''
const storedOf = (host: Engine) => readStoredCluster(outer(host, dataOf(host)))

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

test.serial('the voters of an upgraded cluster restart their etcd in turn', async (t) => {
  const at = await startVoters(t, 3, { program: releasedProgram(latestRelease) })
  const [one, voters] = [at(1), [1, 2, 3].map(at)]
  const before = await Promise.all(voters.map(etcdPid))
  // The release brings its own etcd, so the installed one is another program.
  for (const host of voters) installProgram(host, bundledEtcd())
  await killServices(at(3))
  await one.stopAgent()
  await one.startAgent('077')
  t.regex(await waitForProblem(one, 'cluster-restart-pending'), /h3 is down/)
  t.deepEqual(await Promise.all([one, at(2)].map(etcdPid)), before.slice(0, 2))

  await at(3).startAgent('077')
  await at(2).stopAgent()
  await at(2).startAgent('077')
  for (const [index, host] of voters.entries()) {
    const isNew = (pid: string) => pid !== '' && pid !== before[index]
    await eventually(t, () => etcdPid(host), isNew, 90_000)
  }
  await settle(one, 3, 3)
  for (const host of voters) {
    await assertUnprivileged(t, host)
    await eventually(t, () => problemsOf(host), {})
  }
})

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
