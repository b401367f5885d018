/** The catalog of typed problems. */
import { readdirSync } from 'node:fs'
import test from 'ava'
import { describeProblems, formatProblem, problemCodes } from '../../problems/index.ts'

test('codes are kebab-case, and each belongs to exactly one catalog', async (t) => {
  for (const code of problemCodes) t.regex(code, /^[a-z0-9]+(-[a-z0-9]+)+$/)
  const folder = new URL('../../problems/', import.meta.url)
  const declared: string[] = []
  for (const file of readdirSync(folder).filter((name) => name.endsWith('.js'))) {
    const exports: Record<string, object> = await import(new URL(file, folder).href)
    for (const [name, catalog] of Object.entries(exports))
      if (/(?<!^describe)Problems$/.test(name)) declared.push(...Object.keys(catalog))
  }
  t.deepEqual(declared.sort(), [...problemCodes])
})

test('a paused deletion names the command that confirms it', (t) => {
  t.is(
    formatProblem({ code: 'store-endpoints-missing', source: 'links', gone: 4, all: 5 }),
    'the store has no endpoint for 4 of 5 attached containers, so cleanup is paused; check that ' +
      'MIDONET_STORE names the right store. If they were deleted on purpose, run: ' +
      'midonet repair --confirm links',
  )
})

test('a problem that two components report is described once', (t) => {
  const failure = { code: 'docker-sync-failed', reason: 'timeout' } as const
  t.deepEqual(describeProblems([failure, { code: 'agent-starting' }, { ...failure }]), [
    { code: 'docker-sync-failed', message: 'timeout' },
    { code: 'agent-starting', message: 'the agent is starting' },
  ])
})
