import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { isRecognized, KnownEngine, localObjects } from '../../driver/engine/known-engine.ts'
import { contextOf, dockerId, dockerNetwork, hostId } from './agent.ts'

test('the engine id survives a restart, and stays in memory if it cannot be saved', (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-engine-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const path = join(dir, 'docker-engine')
  const first = new KnownEngine(path)
  t.true(first.mayBe('a'))
  t.false(first.is('a'))
  first.remember('a')
  first.remember('')
  t.is(readFileSync(path, 'utf8'), 'a\n')
  const next = new KnownEngine(path)
  t.deepEqual([next.is('a'), next.mayBe('b')], [true, false])
  const unwritten = new KnownEngine(join(dir, 'none', 'docker-engine'))
  unwritten.remember('a')
  t.true(unwritten.is('a'))
})

test('an engine with a new id is recognized by objects that only this host has', async (t) => {
  const context = await contextOf(t)
  const { store } = context
  const engine = { id: 'new', swarm: 'none' } as const
  t.true(isRecognized(localObjects(context), engine, []), 'this host has no objects')
  await store.transact((draft) => {
    draft.put('pool', { id: 'p', space: 's', subnet: '10.5.0.0/24', references: 1 })
    const address = { id: 'p_10.5.0.2', pool: 'p', address: '10.5.0.2', gateway: false }
    draft.put('address', { ...address, host: 'other' })
  })
  t.true(isRecognized(localObjects(context), engine, []), 'another host has the pool')
  await store.transact((draft) => {
    const address = { id: 'p_10.5.0.3', pool: 'p', address: '10.5.0.3', gateway: false }
    draft.put('address', { ...address, host: hostId })
  })
  t.false(isRecognized(localObjects(context), engine, []))
  t.true(isRecognized(localObjects(context), engine, [dockerNetwork(dockerId(1), '10.5.0.0/24')]))
})
