/** The conversion of traffic to a list, as the commands for jobs print it. */
import test from 'ava'
import { formatAllowOptions, formatListFile } from '../../cli/midonet/report-view.ts'
import { Run } from '../../traffic/report/run.ts'

test('the list of a stored run has its lookups, a wildcard hint, and no name with a search domain', (t) => {
  const run = new Run('key', 'network', 0)
  run.search = ['corp.test']
  const passed = { verdict: 'allowed', count: 1 } as const
  const servers = ['a', 'b', 'c'].map((label) => `${label}.blob.test:443/tls`)
  for (const destination of servers)
    run.add({ ...passed, unit: 'connections', destination, entries: [destination] })
  for (const destination of [
    'a.blob.test',
    'a.blob.test.corp.test',
    'a.blob.test.au',
    'git',
    'git.corp.test',
    '*.com',
  ])
    run.add({ ...passed, unit: 'lookups', destination, entries: [] })
  const report = Run.from(JSON.parse(JSON.stringify(run)))?.report()
  if (report === undefined) return t.fail('the run must be readable')
  const file = formatListFile(report)
  t.deepEqual(file.match(/^[^#\n].*/gm), [...servers, 'a.blob.test.au/icmp', 'git.corp.test/icmp'])
  for (const text of [file, formatAllowOptions(report).join('\n')])
    t.regex(text, /a list cannot have.*similar names: \*\.blob\.test:443\/tls/s)
})
