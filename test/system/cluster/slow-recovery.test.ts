/** The commands that start a new generation, on a host with a slow disk. */
import test from 'ava'
import { must, mustType } from '../../lab/cluster/commands.ts'
import { etcdPid, installSlowDisk, startVoters } from '../../lab/cluster/etcd.ts'

test.serial('a host with a slow disk recovers a cluster, and rotates its authority', async (t) => {
  const at = await startVoters(t, 3)
  await must(at(1), 'cli', '-e', 'chain create name kept')
  installSlowDisk(at(1), 1_500)
  for (const lost of [at(2), at(3)]) {
    const pid = await etcdPid(lost)
    await lost.stopAgent('KILL')
    await mustType(lost, `kill -KILL ${pid}`)
  }
  t.regex(await mustType(at(1), 'midonet cluster recover 2>&1'), /now the only voter/)
  t.regex(await mustType(at(1), 'pgrep -xa strace'), /delay_exit=1500ms/)
  t.regex(await must(at(1), 'cli', '-e', 'chain list'), /kept/)
  t.regex(await must(at(1), 'cluster', 'token', '-q'), /^mn1_/)
  await must(at(1), 'cluster', 'rotate')
  t.regex(await must(at(1), 'cli', '-e', 'chain list'), /kept/)
  t.regex(await must(at(1), 'cluster', 'token', '-q'), /^mn1_/)
})
