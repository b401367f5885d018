/** The loss of voters, and the evidence that `recover` and `restore` need. */
import { rmSync } from 'node:fs'
import test from 'ava'
import { must, mustType, obey, outputOf } from '../../lab/cluster/commands.ts'
import { makeMachines, start, startCluster, waitForHealth } from '../../lab/cluster/light-hosts.ts'
import { clusterOf, waitForProblem } from '../../lab/cluster/state.ts'

test.serial(
  'the second of two hosts recovers the cluster, and the first follows on request',
  async (t) => {
    const [h1, h2] = makeMachines(t, 2)
    await startCluster(h1, h2)
    await h1.stage.put('bridge', { id: 'late', adminUp: true, mtu: 1300 })
    await h2.stage.put('bridge', { id: 'later', adminUp: true, mtu: 1300 })
    t.false(h2.hasKey)
    await h1.kill()
    await waitForProblem(h2, 'cluster-no-quorum')
    t.regex(
      await obey(h2, await outputOf(h2, 'cluster', 'status'), /midonet cluster recover/),
      /warning: the voter h1 did not answer.*only voter/s,
    )
    t.like(await h2.stage.ask('GET', '/v1/bridge/late'), { id: 'late' })
    await must(h2, 'cli', '-e', 'bridge create name afterwards')

    await h1.stage.startAgent()
    await obey(h1, await waitForProblem(h1, 'cluster-superseded'), /midonet cluster follow/)
    await waitForHealth([h1, h2])
    t.true(h2.hasKey)
    t.regex(await mustType(h1, 'midonet', 'cli', '-e', "'bridge list'"), /afterwards/)
    t.regex(await outputOf(h1, 'cluster', 'follow'), /no other host has taken over/)
  },
)

test.serial(
  'recover and restore do not act on an outage that ends, or that another host lacks',
  async (t) => {
    const all = makeMachines(t, 3)
    const [h1, h2, h3] = all
    await startCluster(h1, h2, h3)
    const backup = `${h1.stage.dir}/backup.json`
    await must(h1, 'cluster', 'backup', backup)
    const { generation } = h1.membership.roster

    // h1 reaches the other agents, but no etcd.
    const rules =
      'chain in { type filter hook input priority 0; tcp dport 7379-7380 drop; tcp sport 7379-7380 drop; }'
    await h1.stage.sh(`nft 'table ip cut { ${rules}; }'`)
    await waitForProblem(h1, 'store-unreachable')
    t.regex(
      await mustType(h1, 'midonet', 'cluster', 'recover'),
      /has a quorum.*this host cannot reach it/,
    )
    t.regex(await outputOf(h1, 'cluster', 'restore', backup), /the cluster is working.*add --force/)
    await h1.stage.sh('nft delete table ip cut')
    await waitForHealth(all)

    h1.plug(false)
    await waitForProblem(h1, 'cluster-no-quorum')
    const recovering = mustType(h1, 'midonet', 'cluster', 'recover')
    await clusterOf(h1)
    h1.plug(true)
    t.regex(await recovering, /nothing to recover/)
    await waitForHealth(all)
    t.is(h1.membership.roster.generation, generation)

    // A voter that has lost its data names the one that has it.
    await Promise.all([h2.kill(), h3.kill()])
    await waitForProblem(h1, 'store-unreachable')
    const { members } = h2.membership.roster
    for (const { id } of members)
      rmSync(`${h2.folder}/etcd-${generation}-${id}`, { recursive: true, force: true })
    await h2.stage.startAgent()
    const refusal = await outputOf(h2, 'cluster', 'recover')
    t.regex(
      await obey(h1, refusal, /midonet cluster recover(?= there)/),
      /the voter h3 did not answer/,
    )
    await h3.stage.startAgent()
    await waitForHealth(all)
  },
)

test.serial(
  'recover refuses on a host that a voter refuses, even one that it has never known',
  async (t) => {
    const [h1, h2, h3] = makeMachines(t, 3)
    await startCluster(h1, h2)
    await h2.kill()
    await must(h1, 'host', 'remove', '--force', 'h2')
    await waitForHealth([h1])
    await start(h3)
    await must(h3, 'cluster', 'join', await must(h1, 'cluster', 'token', '-q'))
    await must(h1, 'cluster', 'leave')
    await waitForHealth([h3])
    await must(h3, 'cluster', 'rotate')
    await must(h1, 'cluster', 'join', await must(h3, 'cluster', 'token', '-q'))
    await h2.stage.startAgent()
    const refusal = await outputOf(h2, 'cluster', 'recover')
    t.regex(refusal, /is running at 192\.168\.77\.1 and refuses this host/)
    t.regex(await obey(h2, refusal), /single host/)
  },
)

test.serial('recover waits for a voter that answers slowly', async (t) => {
  const all = makeMachines(t, 3)
  const [h1, h2, h3] = all
  await startCluster(h1, h2, h3)
  await Promise.all(all.map((machine) => machine.kill()))
  const { generation, members } = h2.membership.roster
  for (const { id } of members)
    rmSync(`${h2.folder}/etcd-${generation}-${id}`, { recursive: true, force: true })
  // h1 must wait for its etcd, which has started without a quorum, and it loses the first packet of each call.
  const seen = 'set seen { type inet_service; flags dynamic; }'
  const rule = 'tcp dport 7381 tcp sport != @seen add @seen { tcp sport } drop'
  await h1.stage.sh(
    `nft 'table ip lossy { ${seen}; chain in { type filter hook input priority 0; ${rule}; }; }'`,
  )
  await Promise.all([h1.stage.startAgent(), h2.stage.startAgent()])
  await waitForProblem(h1, 'cluster-no-quorum')
  t.regex(await outputOf(h2, 'cluster', 'recover'), /the voter h1 is running and has newer data/)
})

test.serial('recover warns about a voter whose agent answers without its etcd', async (t) => {
  const [h1, h2, h3] = makeMachines(t, 3)
  await startCluster(h1, h2, h3)
  await h3.kill()
  const rules =
    'chain in { type filter hook input priority 0; tcp dport 7379-7380 drop; tcp sport 7379-7380 drop; }'
  await h2.stage.sh(`nft 'table ip cut { ${rules}; }'`)
  await Promise.all([h1, h2].map((machine) => waitForProblem(machine, 'store-unreachable')))
  const output = await mustType(h1, 'midonet', 'cluster', 'recover')
  t.deepEqual(output.match(/warning: .* did not answer/g)?.toSorted(), [
    'warning: the etcd of the voter h2 did not answer',
    'warning: the voter h3 did not answer',
  ])
})
