/** The problem codes of version 0.1.0 are still defined, including those that no fixture happens to show. */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { problemCodes } from '../../text/problem/index.ts'
import { fixtureOf } from './releases.ts'
import { missingFrom } from './shape.ts'

test('the problem codes of ff1e547d still exist', (t) => {
  const before = readFileSync(fixtureOf('ff1e547d', 'problem-codes.txt'), 'utf8').trim().split('\n')
  t.true(before.includes('docker-not-responding'))
  t.deepEqual(missingFrom(problemCodes, before), [])
})
