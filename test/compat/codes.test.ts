/** The problem codes of the latest release are still defined, including those that no fixture happens to show. */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { problemCodes } from '../../problems/index.ts'
import { fixtureOf, latestRelease as release } from './releases.ts'
import { missingFrom } from './shape.ts'

test(`the problem codes of ${release} still exist`, (t) => {
  const before = readFileSync(fixtureOf(release, 'problem-codes.txt'), 'utf8').trim().split('\n')
  t.true(before.includes('docker-not-responding'))
  // Such a container is now closed, and has the code label-invalid.
  t.deepEqual(missingFrom(problemCodes, before), ['label-not-applied'])
})
