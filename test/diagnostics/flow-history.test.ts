import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { FlowHistory, type FlowLine, limits } from '../../diagnostics/flows/history.ts'
import { Scope } from '../../runtime/scope.ts'

function open(t: ExecutionContext): FlowHistory {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-history-'))
  const scope = new Scope()
  t.teardown(() => scope.close().finally(() => rmSync(folder, { recursive: true })))
  return new FlowHistory(scope, { name: 'history', file: join(folder, 'flows'), writeMs: 60_000 })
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
