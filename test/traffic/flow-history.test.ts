import { appendFileSync, mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Scope } from '../../runtime/scope.ts'
import { FlowHistory, type FlowLine, limits } from '../../traffic/history/history.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

function open(t: ExecutionContext): FlowHistory {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-history-'))
  const scope = new Scope()
  t.teardown(() => scope.close().finally(() => rmSync(folder, { recursive: true })))
  return new FlowHistory(scope, { name: 'history', file: join(folder, 'flows') })
}

function line(from: string, to: string, port: number, src = '10.0.0.2'): FlowLine {
  const now = new Date().toISOString()
  return {
    ...{ from, to, src, dst: '10.0.0.3', protocol: 'tcp', port },
    ...{ verdict: 'passed', cause: '', packets: 1, first: now, last: now },
  }
}

test('neither a scanner nor the external clients of a server displace the lines of others', (t) => {
  const history = open(t)
  history.add(line('app', 'db', 5432))
  for (let n = 0; n < 2 * limits.kept; n++) {
    const client = `44.0.${n >> 8}.${n & 255}`
    history.add(line('scanner', 'db', n))
    history.add(line(client, 'db', 443, client))
  }
  t.is(history.list().length, limits.kept)
  t.like(history.list().at(-1), { from: 'app' })
  t.like(history.list()[1], { from: 'scanner', port: 2 * limits.kept - 1 })
})

test('without a large share, the longest-idle line goes first', (t) => {
  const history = open(t)
  for (const n of [0, 1, 0, ...Array.from({ length: limits.kept - 1 }, (_, at) => at + 2)])
    history.add(line(`c${n}`, 'db', 80))
  t.like(history.list().at(-1), { from: 'c0', packets: 2 })
})

test('the file grows only by what is new, and gives the next agent the same lines', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-history-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  const [file, clock] = [join(folder, 'flows'), new VirtualClock()]
  const start = () => {
    const scope = new Scope({ clock, print: () => {} })
    return new FlowHistory(scope, { name: 'history', file })
  }
  const countLines = () => readFileSync(file, 'utf8').split('\n').length - 1
  const history = start()
  for (let port = 0; port < 100; port++) history.add(line('app', 'db', port))
  await clock.advance(5_000)
  const { ino } = statSync(file)
  for (let ms = 0; ms < 3_600_000; ms += 2_000) {
    history.add(line('app', 'db', 7))
    await clock.advance(2_000)
  }
  t.true(countLines() <= 100 + 3_600_000 / limits.repeatMs)
  history.add(line('app', 'db', 7))
  const before = countLines()
  history.add(line('app', 'db', 443))
  await clock.advance(0)
  t.is(countLines(), before + 1, 'a new line is written at once, without the counts of others')
  await clock.advance(limits.repeatMs)
  t.is(statSync(file).ino, ino)
  // A crash may leave half a line, which must not swallow the next one.
  appendFileSync(file, '{"from":')
  const next = start()
  const byPort = (of: FlowHistory) => of.list().toSorted((a, b) => a.port - b.port)
  t.deepEqual(byPort(next), byPort(history))
  for (let round = 0; round < 10; round++) {
    for (let port = 0; port < limits.kept; port++) next.add(line(`c${round}`, 'db', port))
    await clock.advance(5_000)
    t.true(countLines() <= 3 * limits.kept)
  }
  t.deepEqual(start().list(), next.list())
})
