/** The members of a cluster on disks that are full or read-only. */
import { execFileSync } from 'node:child_process'
import test from 'ava'
import { must, mustType } from '../../lab/cluster/commands.ts'
import { etcdPid, startVoters, stateDir } from '../../lab/cluster/etcd.ts'
import { problemsOf, slowMs } from '../../lab/cluster/state.ts'
import type { Engine } from '../../lab/engine.ts'
import { waitFor } from '../../wait.ts'

function mountDisk(host: Engine): void {
  execFileSync('nsenter', host.enter('mount', ['-t', 'tmpfs', '-o', 'size=300m', 'disk', stateDir]))
}

const faults = {
  full: `cat /dev/zero >${stateDir}/ballast || true`,
  'read-only': `mount -o remount,ro ${stateDir}`,
} as const
const repair = `mount -o remount,rw ${stateDir}; rm -f ${stateDir}/ballast`

test.serial(
  'members start on unwritable disks, and need etcd only after a missed change',
  async (t) => {
    const at = await startVoters(t, 2, { prepare: mountDisk })
    const [voter, member] = [at(1), at(2)]
    const create = (host: Engine, name: string) =>
      must(host, 'cli', '-e', `chain create name ${name}`)
    const chainsOf = (host: Engine) => must(host, 'cli', '-e', 'chain list')
    for (const [fault, apply] of Object.entries(faults)) {
      await create(member, `before-${fault}`)
      await member.stopAgent()
      await mustType(member, apply)
      await member.startAgent()
      t.true('replica-write-failed' in (await problemsOf(member)))
      await create(member, `during-${fault}`)

      await member.stopAgent('KILL')
      await voter.stopAgent()
      await mustType(voter, `kill -KILL ${await etcdPid(voter)}`)
      await waitFor('etcd to end', () => etcdPid(voter), '')
      await waitFor(
        'its files to be closed',
        async () => (await voter.run('sh', '-c', apply)).code,
        0,
      )
      await t.throwsAsync(member.startAgent(), { message: /the agent ended/ })
      await voter.startAgent()
      t.regex(await chainsOf(voter), new RegExp(`during-${fault}`))

      await mustType(voter, repair)
      await waitFor('etcd to start', () => etcdPid(voter), /\d/, slowMs)
      await member.startAgent()
      await mustType(member, repair)
      for (const host of [member, voter]) {
        await waitFor('no problem', () => problemsOf(host), {}, slowMs)
        t.regex(await chainsOf(host), new RegExp(`during-${fault}`))
      }
    }
  },
)
