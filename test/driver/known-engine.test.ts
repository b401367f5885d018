import { mkdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import test from 'ava'
import { isRecognized, KnownEngine, localObjects } from '../../driver/engine/known-engine.ts'
import { codesOf, directoryOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { contextOf, dockerId, dockerNetwork, hostId } from './agent.ts'

test('the engine id survives a restart, and a file that fails is a problem', async (t) => {
  const path = join(directoryOf(t), 'docker-engine')
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  mkdirSync(path)
  const first = new KnownEngine(scope, path)
  await clock.advance(2_000)
  t.deepEqual([first.mayBe('a'), await codesOf(scope)], [false, ['file-read-failed']])
  rmSync(path, { recursive: true })
  await clock.advance(5_000)
  t.deepEqual([first.mayBe('a'), first.is('a'), await codesOf(scope)], [true, false, []])
  first.remember('a')
  first.remember('')
  await clock.advance(0)
  t.is(readFileSync(path, 'utf8'), 'a\n')
  const next = new KnownEngine(scope, path)
  await clock.advance(0)
  t.deepEqual([next.is('a'), next.mayBe('b')], [true, false])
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
