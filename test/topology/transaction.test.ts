/** Comparison of transaction groups and index lookups with a full scan. */
import test from 'ava'
import type { NeutronRecord } from '../../topology/model.ts'
import { Objects } from '../../topology/store/objects.ts'
import type { Draft } from '../../topology/store/store.ts'
import { type Job, stageJobs } from '../../topology/store/transaction.ts'
import fc from '../fast-check.ts'

const words = ['a', 'b', 'c']
const list = fc.array(fc.constantFrom(...words), { maxLength: 3 })
const id = fc.constantFrom('ports:1', 'ports:2', 'ports:3')
const step = fc.oneof(
  fc.record({ kind: fc.constant('put'), id, keys: list, reads: list, made: list }),
  fc.record({ kind: fc.constant('delete'), id }),
  fc.record({ kind: fc.constant('find'), list: fc.constantFrom('keys', 'reads', 'made') }),
)
const job = fc.record({ steps: fc.array(step, { maxLength: 6 }), fails: fc.boolean() })
const groups = fc.array(fc.array(job, { maxLength: 4 }))

const jobOf = (run: (draft: Draft) => void): Job => ({ run, resolve() {}, reject() {} })
const failure = new Error('the work fails')

test('the record index is correct whenever it is built, and a group equals its successful transactions', (t) => {
  fc.assert(
    fc.property(groups, (all) => {
      const objects = new Objects()
      let held = new Map<string, NeutronRecord>()
      for (const group of all) {
        const jobs = group.map(({ steps, fails }) =>
          jobOf((draft) => {
            const own = new Map(held)
            for (const step of steps)
              if (step.kind === 'put') {
                const { kind: _, ...rest } = step
                const record: NeutronRecord = { ...rest, resource: 'ports', revision: 1 }
                own.set(step.id, record)
                draft.put('neutron', record)
              } else if (step.kind === 'delete') {
                own.delete(step.id)
                draft.delete('neutron', step.id)
              } else
                for (const word of words) {
                  const having = [...own.values()].filter((each) => each[step.list].includes(word))
                  const found = [...draft.recordsWith(step.list, word)]
                  t.deepEqual(found.sort(), having.map((each) => each.id).sort())
                }
            if (fails) throw failure
            held = own
          }),
        )
        const { staged, changes } = stageJobs(objects, jobs)
        t.deepEqual(
          staged.map((transaction) => transaction.failure?.reason),
          group.map(({ fails }) => (fails ? failure : undefined)),
        )
        for (const change of changes) t.is(change.before, objects.get(change.kind, change.id))
        objects.apply(changes)
        t.deepEqual(
          objects.list('neutron'),
          [...held.keys()].sort().map((id) => held.get(id)),
        )
      }
    }),
  )
})
