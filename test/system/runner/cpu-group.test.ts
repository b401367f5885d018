/** The runner's division of the processors between jobs. */
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import test from 'ava'
import { built } from '../../../packaging/project.ts'
import { execute } from '../../runner/execute.ts'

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
