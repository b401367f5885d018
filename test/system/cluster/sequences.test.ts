/**
 * NAT, a copy, a new address and a removal in one cluster with WireGuard. It has two hosts, because an emulated
 * machine is too slow for three voters. identity.test.ts and access.test.ts have the details, without encryption.
 */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { must, mustType, outputOf } from '../../lab/cluster/commands.ts'
import { makeClouds, makeMachines, start, waitForHealth } from '../../lab/cluster/light-hosts.ts'
import { clusterOf, encryption, tokenIn, waitForProblem } from '../../lab/cluster/state.ts'
import { eventually } from '../../wait.ts'

test('an encrypted cluster behind NAT survives a copy, a new address and a removal', async (t) => {
  const [h1, h2, copy] = makeMachines(t, 3)
  const wireGuardKey = () => readFileSync(`${h2.stage.dir}/state/wireguard-key`, 'utf8')
  const settled = async (step: string) => {
    await waitForHealth([h1, h2])
    t.like(await clusterOf(h1), { encrypts: encryption.length === 0 })
    console.log(`# settled after ${step}`)
  }
  makeClouds()
  await h1.renumber('10.9.1.1/24', '10.9.1.254')
  await h2.renumber('198.51.100.2/24', '198.51.100.254')
  await copy.renumber('198.51.100.3/24', '198.51.100.254')
  await start(h1, h2)
  const token = tokenIn(
    await must(h1, 'cluster', 'init', ...encryption, '--advertise', '203.0.113.1'),
  )
  await must(h2, 'cluster', 'join', token)
  await settled('the join through NAT')

  copy.copyDisk(h2)
  await copy.stage.startAgent()
  await waitForProblem(copy, 'cluster-copy')
  await settled('the start of a copy')
  await copy.kill()

  await h2.renumber('198.51.100.12/24', '198.51.100.254')
  await h2.untilAt('.12')
  await settled('a new address')

  const key = wireGuardKey()
  t.regex(await mustType(h1, 'midonet', 'host', 'remove', '--force', 'h2'), /revoked the token/)
  await eventually(t, () => h2.reaches(h1), false)
  await must(h2, 'cluster', 'leave')
  t.regex(await outputOf(h2, 'cluster', 'join', token), /was revoked/)
  await must(h2, 'cluster', 'join', await must(h1, 'cluster', 'token', '-q'))
  await h2.bindStation()
  await settled('a removal and a new join')
  t.not(wireGuardKey(), key)
})
