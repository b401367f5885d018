/** The alert rules of the example, evaluated by Prometheus. */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import test from 'ava'
import { project } from '../../../packaging/project.ts'

test('the alerts for the quorum, the voters, the snapshots and denials fire when they should', (t) => {
  const file = join(project, 'examples/monitoring/alerts.test.yml')
  const { status, stdout, stderr } = spawnSync('promtool', ['test', 'rules', file], {
    encoding: 'utf8',
  })
  t.is(status, 0, `${stdout}${stderr}`)
})
