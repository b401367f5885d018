/** The loss of voters, and the evidence that `recover` and `restore` need. */
import { rmSync } from 'node:fs'
import test from 'ava'
import { form, makeMachines, settle } from '../../lab/members.ts'

test.serial(
  'the second of two hosts recovers the cluster, and the first follows on request',
  async (t) => {
    const [h1, h2] = makeMachines(t, 2)
    await form(h1, h2)
    await h1.stage.put('bridge', { id: 'late', adminUp: true, mtu: 1300 })
    await h2.stage.put('bridge', { id: 'later', adminUp: true, mtu: 1300 })
    t.false(h2.hasKey)
    await h1.kill()
    await h2.problem('cluster-no-quorum')
    t.regex(
      await h2.obey(await h2.run('cluster', 'status'), /midonet cluster recover/),
      /warning: the voter h1 did not answer.*only voter/s,
    )
    t.like(await h2.stage.ask('GET', '/v1/bridge/late'), { id: 'late' })
    await h2.must('cli', '-e', "'bridge create name afterwards'")

    await h1.stage.startAgent()
    await h1.obey(await h1.problem('cluster-superseded'), /midonet cluster follow/)
    await settle([h1, h2])
    t.true(h2.hasKey)
    t.regex(await h1.must('cli', '-e', "'bridge list'"), /afterwards/)
    t.regex(await h1.run('cluster', 'follow'), /no other host has taken over/)
  },
)

test.serial(
  'recover and restore do not act on an outage that ends, or that another host lacks',
  async (t) => {
    const all = makeMachines(t, 3)
    const [h1, h2, h3] = all
    await form(h1, h2, h3)
    const backup = `${h1.stage.dir}/backup.json`
    await h1.must('cluster', 'backup', backup)
    const { generation } = h1.membership.roster

    // h1 reaches the other agents, but no etcd.
    const rules =
      'chain in { type filter hook input priority 0; tcp dport 7379-7380 drop; tcp sport 7379-7380 drop; }'
    await h1.stage.sh(`nft 'table ip cut { ${rules}; }'`)
    await h1.problem('store-unreachable')
    t.regex(await h1.must('cluster', 'recover'), /has a quorum.*this host cannot reach it/)
    t.regex(await h1.run('cluster', 'restore', backup), /the cluster is working.*add --force/)
    await h1.stage.sh('nft delete table ip cut')
    await settle(all)

    h1.plug(false)
    await h1.problem('cluster-no-quorum')
    const recovering = h1.must('cluster', 'recover')
    await h1.cluster()
    h1.plug(true)
    t.regex(await recovering, /nothing to recover/)
    await settle(all)
    t.is(h1.membership.roster.generation, generation)

    // A voter that has lost its data names the one that has it.
    await Promise.all([h2.kill(), h3.kill()])
    await h1.problem('store-unreachable')
    const { members } = h2.membership.roster
    for (const { id } of members)
      rmSync(`${h2.folder}/etcd-${generation}-${id}`, { recursive: true, force: true })
    await h2.stage.startAgent()
    const refusal = await h2.run('cluster', 'recover')
    t.regex(
      await h1.obey(refusal, /midonet cluster recover(?= there)/),
      /the voter h3 did not answer/,
    )
    await h3.stage.startAgent()
    await settle(all)
  },
)

test.serial('recover waits for a voter that answers slowly', async (t) => {
  const all = makeMachines(t, 3)
  const [h1, h2, h3] = all
  await form(h1, h2, h3)
  await Promise.all(all.map((one) => one.kill()))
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
  await h1.problem('cluster-no-quorum')
  t.regex(await h2.run('cluster', 'recover'), /the voter h1 is running and has newer data/)
})
