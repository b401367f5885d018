/** The runner's division of the processors between jobs. */
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { built } from '../../../packaging/project.ts'
import { removeCgroups } from '../../lab/cgroups.ts'
import { execute } from '../../runner/execute.ts'
import { waitFor } from '../../wait.ts'

/** Its titles are the CPU control groups of the job, and of a process that has left the job's session. */
const sample = `import { execSync } from 'node:child_process'
import test from 'ava'
for (const prefix of ['env', 'setsid']) {
  const groups = execSync(prefix + ' cat /proc/self/cgroup', { encoding: 'utf8' })
  const [, group] = /:cpu(?:,cpuacct)?:(.*)/.exec(groups) ?? /^0::(.*)/m.exec(groups)
  test(prefix + ' ' + group, (t) => t.truthy(group))
}`

test('each job has its own CPU control group, which also holds its daemons and ends with it', async (t) => {
  const name = `samples/cpu-group-${process.pid}`
  const file = join(built, 'test', `${name}.test.js`)
  mkdirSync(dirname(file), { recursive: true })
  writeFileSync(file, sample)
  const outcomes = await Promise.all(
    [1, 2].map((at) => execute({ files: [name], shards: [] }, {}, `${file}.${at}.log`)),
  )
  const groups = outcomes.map(({ passed }) => passed[0]?.split(' ')[1])
  t.not(groups[0], groups[1])
  for (const [at, group] of groups.entries()) {
    t.deepEqual(outcomes[at], { passed: [`env ${group}`, `setsid ${group}`], failures: [] })
    for (const hierarchy of ['/sys/fs/cgroup', '/sys/fs/cgroup/cpu'])
      t.false(existsSync(`${hierarchy}${group}`))
  }
})

/** Runs two jobs of `script` in a runner that `prefix` starts, and returns the runner's messages. */
function messagesOf(t: ExecutionContext, prefix: readonly string[], script: string): string[] {
  const runner = `import { spawnSync } from 'node:child_process'
import { inCpuGroup } from ${JSON.stringify(join(built, 'test/runner/cpu-group.js'))}
const run = async (command) => spawnSync(...command, { stdio: 'ignore' })
const job = (name) => inCpuGroup(['sh', ['-c', ${JSON.stringify(script)}, name]], { jobName: name, shares: 1 }, run)
await Promise.all(['first', 'second'].map(job))`
  const [program = '', ...args] = [...prefix, process.execPath, '--input-type=module', '-e', runner]
  const { status, stderr } = spawnSync(program, args, { encoding: 'utf8' })
  t.is(status, 0, stderr)
  return stderr.split('\n').filter(Boolean)
}

test('the runner says once that it cannot create control groups', (t) => {
  const hide = 'mount -t tmpfs -o ro none /sys/fs/cgroup && exec "$@"'
  const messages = messagesOf(t, ['unshare', '--mount', 'sh', '-c', hide, 'sh'], 'true')
  t.is(messages.length, 1)
  t.regex(messages.join(), /^Jobs get no CPU control groups \(ENOENT/)
})

test('the runner names a job that leaves a process running, and where to find it', async (t) => {
  t.deepEqual(messagesOf(t, [], 'sleep 0.5 &'), [])
  const messages = messagesOf(t, [], '[ $0 = first ] || { sleep 60 & }')
  t.is(messages.length, 1)
  t.regex(messages.join(), /^The job second left processes running/)
  const list = /\/sys\S+cgroup.procs/.exec(messages.join())?.[0] ?? ''
  const pid = Number(readFileSync(list, 'utf8'))
  t.is(readFileSync(`/proc/${pid}/comm`, 'utf8'), 'sleep\n')
  process.kill(pid)
  await waitFor('the group to be empty', () => removeCgroups(basename(dirname(list))), true)
})
