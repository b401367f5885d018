/**
 * NAT, a copy, a new address and a removal in one cluster with WireGuard. It has two hosts, because an emulated
 * machine is too slow for three voters. identity.test.ts and access.test.ts have the details, without encryption.
 */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { tokenIn } from '../../lab/managed-cluster.ts'
import { encryption, makeClouds, makeMachines, settle, start } from '../../lab/members.ts'
import { eventually } from '../../wait.ts'

test('an encrypted cluster behind NAT survives a copy, a new address and a removal', async (t) => {
  const [h1, h2, copy] = makeMachines(t, 3)
  const wireGuardKey = () => readFileSync(`${h2.stage.dir}/state/wireguard-key`, 'utf8')
  const settled = async (step: string) => {
    await settle([h1, h2])
    t.like(await h1.cluster(), { encrypts: encryption.length === 0 })
    console.log(`# settled after ${step}`)
  }
  makeClouds()
  await h1.renumber('10.9.1.1/24', '10.9.1.254')
  await h2.renumber('198.51.100.2/24', '198.51.100.254')
  await copy.renumber('198.51.100.3/24', '198.51.100.254')
  await start(h1, h2)
  const token = tokenIn(
    await h1.must('cluster', 'init', ...encryption, '--advertise', '203.0.113.1'),
  )
  await h2.must('cluster', 'join', token)
  await settled('the join through NAT')

  copy.copyDisk(h2)
  await copy.stage.startAgent()
  await copy.problem('cluster-copy')
  await settled('the start of a copy')
  await copy.kill()

  await h2.renumber('198.51.100.12/24', '198.51.100.254')
  await h2.untilAt('.12')
  await settled('a new address')

  const key = wireGuardKey()
  t.regex(await h1.must('host', 'remove', '--force', 'h2'), /revoked the token/)
  await eventually(t, () => h2.reaches(h1), false)
  await h2.must('cluster', 'leave')
  t.regex(await h2.run('cluster', 'join', token), /was revoked/)
  await h2.must('cluster', 'join', await h1.must('cluster', 'token', '-q'))
  await h2.bindStation()
  await settled('a removal and a new join')
  t.not(wireGuardKey(), key)
})
