/** The PID file of an agent that restarts within its process. */
import { existsSync, readFileSync, watch } from 'node:fs'
import test from 'ava'
import { makeMachines, start } from '../../lab/cluster/light-hosts.ts'
import { form } from '../../lab/cluster/state.ts'
import { eventually } from '../../wait.ts'

test('the PID file stays while the agent restarts for a cluster, and is removed at its exit', async (t) => {
  const [h1] = makeMachines(t, 1)
  await start(h1)
  const file = `${h1.stage.dir}/run/agent.pid`
  const pid = readFileSync(file, 'utf8')
  const absences: string[] = []
  const watcher = watch(file, (event) => existsSync(file) || absences.push(event))
  t.teardown(() => watcher.close())
  await form([h1])
  t.regex(h1.stage.said, /restarting with the new state/)
  t.deepEqual(absences, [])
  t.is(readFileSync(file, 'utf8'), pid)
  process.kill(Number(pid))
  await eventually(t, () => existsSync(file), false)
})
