/** The record of observe mode: its lifetime, its losses, its files and its limits. */
import {
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { limits } from '../../traffic/observation/observation.ts'
import { Observations, observationsMax } from '../../traffic/observation/observations.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { hostOf, temporaryFolder } from './observed-host.ts'

test('the record outlives containers and the agent, and counts only their time', async (t) => {
  const host = await hostOf(t)
  host.lookUp('api.example.com', '44.1.0.1')
  host.state.nowMs = 10_000
  await host.store.transact((draft) => {
    for (const id of ['2', '3'])
      for (const kind of ['dockerName', 'endpoint', 'binding', 'port'] as const)
        draft.delete(kind, id)
  })
  host.resolved.length = 0
  host.connect('2', '44.1.0.1', 443)
  host.connect('2', '3', 5432)
  host.state.nowMs = 99_000
  const before = await host.suggest()
  t.like(before, {
    observedSeconds: 10,
    services: [{ egress: ['db:5432', 'api.example.com:443'] }],
  })
  await host.restart()
  t.deepEqual(await host.suggest(), before)
  await host.api.reset('shop_default')
  t.deepEqual(readdirSync(host.folder), [])
  await t.throwsAsync(host.suggest(), {
    code: 'NOT_FOUND',
    message: /has run in observe mode; run midonet observe/,
  })
  await t.throwsAsync(host.api.suggest('default'), { message: /did you mean shop_default\?/ })
})

test('an open connection is recorded again after a reset, and with each new name', async (t) => {
  const host = await hostOf(t)
  host.lookUp('a.example', '44.1.0.1')
  const sendMore = host.connect('2', '44.1.0.1', 443)
  host.connect('2', '3', 22)
  await host.api.reset('shop_default')
  t.deepEqual((await host.service('app'))?.egress, [])
  host.lookUp('b.example', '44.1.0.1')
  sendMore()
  t.deepEqual((await host.service('app'))?.egress, ['a.example:443', 'b.example:443'])
})

test('only a loss of forwarded traffic makes an observation incomplete', async (t) => {
  const host = await hostOf(t)
  const losses = async () => (await host.suggest()).notes.map(({ code }) => code)
  host.reports.send({ losses: [{ port: '2', of: 'denials' }] })
  t.deepEqual(await losses(), [])
  host.reports.send({ losses: [{ port: '2', of: 'received' }] })
  t.deepEqual(await losses(), ['overload'])
  t.deepEqual(
    [...(new Observations(scopeOf(t), host.folder).list()[0]?.losses ?? [])],
    ['overload', 'agent-killed'],
  )
  await host.restart()
  t.deepEqual(await losses(), ['overload'])
  host.reports.send({ hasSensor: false })
  t.deepEqual(await losses(), ['overload', 'no-sensor'])
})

test('malformed files and entries are skipped', async (t) => {
  const host = await hostOf(t)
  host.connect('2', '3', 5432)
  await host.suggest()
  const path = join(host.folder, readdirSync(host.folder)[0] ?? '')
  writeFileSync(path, readFileSync(path, 'utf8').replace('"db:5432"', '"*.com",7,"a b","db:1"'))
  writeFileSync(join(host.folder, 'cut'), '{"network":')
  writeFileSync(join(host.folder, 'null'), 'null')
  const read = new Observations(scopeOf(t), host.folder).list()
  t.deepEqual(
    read.map(({ services }) => [...(services.get('shop/app')?.egress ?? [])]),
    [['db:1']],
  )
})

test('the numbers of observations, services and entries are bounded', (t) => {
  const folder = temporaryFolder(t)
  const all = new Observations(scopeOf(t), folder)
  for (let n = 0; n < observationsMax; n++)
    Object.assign(all.open(`n${n}`, n) ?? {}, { isRunning: n !== 7 })
  all.save()
  const last = all.open('last', 99)
  if (last === undefined) return t.fail('an observation that has ended must make room')
  last.isRunning = true
  t.deepEqual([all.get('n7'), all.open('more', 99)], [undefined, undefined])
  all.save()
  t.is(readdirSync(folder).length, observationsMax)
  for (let n = 0; n <= limits.services; n++) {
    const service = last.service(`s${n}`)
    for (let name = 0; service && name < 40; name++) last.addLookup(service, `n${name}.example`)
  }
  const entries = [...last.services.values()].reduce((sum, { lookups }) => sum + lookups.size, 0)
  t.deepEqual([last.services.size, entries], [limits.services, limits.perNetwork])
  t.true(last.losses.has('network-full'))
})

test('an observation that cannot be written is a problem until a write succeeds', async (t) => {
  const host = await hostOf(t)
  await host.suggest()
  const draft = join(host.folder, `${readdirSync(host.folder)[0]}.new`)
  mkdirSync(draft)
  host.connect('2', '3', 5432)
  await host.suggest()
  await host.root.health.check()
  t.deepEqual(await codesOf(host.root), ['file-write-failed'])
  rmSync(draft, { recursive: true })
  await host.root.health.check()
  t.deepEqual(await codesOf(host.root), [])
  t.regex(readFileSync(draft.slice(0, -4), 'utf8'), /db:5432/)
})

test('an observation that cannot be read is neither overwritten nor suggested in part', async (t) => {
  const host = await hostOf(t)
  host.connect('2', '3', 5432)
  await host.suggest()
  const path = join(host.folder, readdirSync(host.folder)[0] ?? '')
  const kept = join(temporaryFolder(t), 'kept')
  await host.restart(() => {
    renameSync(path, kept)
    symlinkSync(host.folder, path)
  })
  host.connect('2', '3', 6379)
  await t.throwsAsync(host.suggest(), { message: /cannot be read/ })
  await t.throwsAsync(host.api.suggestProject('shop'), { code: 'BUSY' })
  t.deepEqual(await codesOf(host.root), ['file-read-failed'])
  renameSync(kept, path)
  await host.root.health.check()
  t.deepEqual(await codesOf(host.root), [])
  t.deepEqual((await host.service('app'))?.egress, ['db:5432', 'db:6379'])
})
