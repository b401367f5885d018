/** The etcd members of a cluster with three voters: restarts in turn, and the replacement of damaged data. */
import { readdirSync, readFileSync } from 'node:fs'
import test from 'ava'
import type { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { must, mustType, obey } from '../../lab/cluster/commands.ts'
import { killServices } from '../../lab/cluster/docker-hosts.ts'
import {
  bundledEtcd,
  canWrite,
  connectAs,
  damage,
  dataOf,
  etcdPid,
  installProgram,
  keepsMajority,
  outer,
  startVoters,
} from '../../lab/cluster/etcd.ts'
import { clusterOf, problemsOf, settle, waitForProblem } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

const pidsOf = (hosts: readonly Engine[]) => Promise.all(hosts.map(etcdPid))

/** Waits until each host runs another etcd process. */
function waitForRound(hosts: readonly Engine[], before: readonly string[]): Promise<string[]> {
  const areNew = (pids: string[]) => pids.every((pid, at) => pid !== '' && pid !== before[at])
  return waitFor('a round of restarts', () => pidsOf(hosts), areNew, 90_000)
}

/** etcd's initial check finds its peers only in a snapshot of the log, which it takes after 10,000 changes. */
async function writeUntilLogSnapshot(host: Engine, client: EtcdClient): Promise<void> {
  const folder = outer(host, `${dataOf(host)}/member/snap`)
  const hasSnapshot = () => readdirSync(folder).some((name) => name.endsWith('.snap'))
  for (let round = 0; round < 120 && !hasSnapshot(); round++)
    await Promise.all(Array.from({ length: 100 }, () => canWrite(client)))
}

test.serial('the commands of a cluster wait for a restart of its only voter', async (t) => {
  const at = await startVoters(t, 2)
  const [voter, other] = [at(1), at(2)]
  const commands = [
    [voter, 'cluster token'],
    [other, 'cluster token'],
    [other, 'cluster token list'],
    [voter, 'cluster voters 3'],
    [voter, 'cluster backup /run/backup.json'],
    [voter, 'host remove --force h2'],
    [voter, 'cluster rotate'],
    [voter, 'cluster leave'],
  ] as const
  const failures: string[] = []
  for (const [host, command] of commands) {
    await eventually(t, async () => (await clusterOf(host))?.hasQuorum, true)
    await mustType(voter, `kill -KILL ${await etcdPid(voter)}`)
    const { code, stderr } = await host.midonet(...command.split(' '))
    if (code !== 0) failures.push(`${command}: ${stderr}`)
  }
  t.deepEqual(failures, [])
})

// The etcd of Debian 12 discards the log's last entry in a recovery, although its database has that change.
test.serial('after a recovery from a power cut, all voters have the last change', async (t) => {
  const at = await startVoters(t, 3)
  const value = 'the last change'
  const isWritten = () =>
    readFileSync(outer(at(1), `${dataOf(at(1))}/member/snap/db`)).includes(value)
  for (const number of [1, 2, 3]) await eventually(t, () => problemsOf(at(number)), {})
  await connectAs(t, at(1), 1).txn([], [{ put: '/text', value }])
  await waitFor('the change on disk', isWritten, true)
  await Promise.all([1, 2, 3].map((number) => killServices(at(number))))
  await at(1).startAgent()
  await must(at(1), 'cluster', 'recover')
  for (const number of [2, 3]) await at(number).startAgent()
  await settle(at(1), 3, 3)
  for (const number of [1, 2, 3])
    t.is(
      (await connectAs(t, at(1), number).range({ key: '/text' })).entries[0]?.value,
      value,
      `h${number}`,
    )
})

test.serial('the voters restart in turn, and only while the others have a quorum', async (t) => {
  const at = await startVoters(t, 4, { etcd: bundledEtcd() })
  const voters = [1, 2, 3].map(at)
  const removed = [1, 2].map((number) => connectAs(t, at(4), number))
  for (const client of removed) t.true(await canWrite(client))
  const first = await pidsOf(voters)
  await killServices(at(3))
  await must(at(1), 'host', 'remove', '--force', 'h4')
  for (const host of [at(1), at(2)])
    t.regex(
      await waitForProblem(host, 'cluster-removal-pending'),
      /may still have access .* the voter h3 is down.*; start it/,
    )
  t.deepEqual(await pidsOf([at(1), at(2)]), first.slice(0, 2))
  for (const client of removed) t.true(await canWrite(client))

  const round = () => Promise.all([at(3).startAgent(), waitForRound(voters, first)])
  t.true(await keepsMajority(at(1), round))
  await settle(at(1), 3, 3)
  for (const client of removed) t.false(await canWrite(client))

  const second = await pidsOf(voters)
  for (const host of voters) installProgram(host, bundledEtcd())
  t.true(await keepsMajority(at(1), () => waitForRound(voters, second)))
  for (const host of voters) await eventually(t, () => problemsOf(host), {})
})

test.serial(
  'replace-voter repairs a damaged leader, a failed initial check and lost data',
  async (t) => {
    const at = await startVoters(t, 3, { etcd: bundledEtcd(), periods: { corruptionCheck: 3_000 } })
    const clients = [1, 2, 3].map((number) => connectAs(t, at(1), number))
    const store = async (value: string) => {
      await clients[0]?.txn([], [{ put: '/text', value }])
      return value
    }
    const assertRepaired = async (value: string) => {
      t.deepEqual((await settle(at(1), 3, 3)).sort(), ['h1', 'h2', 'h3'])
      for (const client of clients)
        t.is((await client.range({ key: '/text' })).entries[0]?.value, value)
      for (const number of [1, 2, 3]) await eventually(t, () => problemsOf(at(number)), {})
    }
    t.regex((await at(1).midonet('cluster', 'replace-voter', 'h7')).stderr, /no host is named h7/)

    // etcd blames a follower for this.
    const leader = (await clusterOf(at(1)))?.hosts.find(({ isLeader }) => isLeader)?.name ?? ''
    const follower = leader === 'h2' ? 3 : 2
    await damage(at(Number(leader.slice(1))), await store('the first text'))
    const alarm = await waitForProblem(at(follower), 'cluster-voter-damaged')
    t.regex(alarm, new RegExp(`CORRUPT.* replace-voter ${leader}$`))
    const wrong = await at(1).midonet('cluster', 'replace-voter', `h${follower}`)
    t.regex(wrong.stderr, /the other voters differ/)
    await obey(at(follower), alarm)
    await assertRepaired('the first text')

    await store('the second text')
    await writeUntilLogSnapshot(at(3), connectAs(t, at(1), 1))
    await killServices(at(3))
    await damage(at(3), 'the second text')
    await at(3).startAgent()
    const check = await waitForProblem(at(3), 'cluster-voter-damaged')
    t.regex(check, /data inconsistency/)
    await obey(at(3), check)
    await assertRepaired('the second text')

    await killServices(at(2))
    await mustType(at(2), `rm -r ${dataOf(at(2))}`)
    await at(2).startAgent()
    const loss = await waitForProblem(at(2), 'cluster-voter-damaged')
    t.is(await etcdPid(at(2)), '')
    t.regex((await at(1).midonet('cluster', 'replace-voter', 'h3')).stderr, /start h2 first/)
    await obey(at(2), loss)
    await assertRepaired('the second text')
  },
)
