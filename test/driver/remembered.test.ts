/** Which endpoint options are remembered, restored and replaced. */
import { join } from 'node:path'
import test from 'ava'
import { OptionMemory } from '../../driver/remembered/memory.ts'
import { closing, lostOptions } from '../../driver/remembered/options.ts'
import { directoryOf, scopeOf } from '../runtime/scope.ts'

const named = (options: Record<string, string>) =>
  Object.fromEntries(Object.entries(options).map(([key, value]) => [`org.midonet.${key}`, value]))

test('an option is lost unless the endpoint sets it or its alternative', (t) => {
  const lists = named({ ingress: 'none', egress: 'db', 'egress-rate': '1mbit' })
  t.deepEqual(lostOptions(lists, {}), lists)
  t.deepEqual(
    lostOptions(lists, named({ egress: 'any', 'egress-rate': 'unlimited' })),
    named({ ingress: 'none' }),
  )
  t.deepEqual(
    lostOptions(lists, named({ 'security-groups': 'web' })),
    named({ 'egress-rate': '1mbit' }),
  )
  t.deepEqual(lostOptions(named({ 'security-groups': 'web' }), named({ ingress: 'any' })), {})
})

test('an unidentified endpoint is closed only in the directions that it may have lost', (t) => {
  t.deepEqual(closing({}, [named({ egress: 'db' })]), named({ egress: 'none', observe: 'false' }))
  t.deepEqual(
    closing({}, [named({ 'security-groups': 'web' })]),
    named({ ingress: 'none', egress: 'none', observe: 'false' }),
  )
  t.deepEqual(closing({}, [named({ 'egress-rate': '1mbit' })]), {})
})

test('the next agent remembers a list until the container is deleted', (t) => {
  const file = join(directoryOf(t), 'options')
  const memory = new OptionMemory(scopeOf(t), file)
  for (const options of [named({ egress: 'db' }), {}]) {
    const networks = [{ id: '', name: 'shop', endpoint: '', names: [], options }]
    memory.record({ id: 'c', name: 'web', hostsPath: undefined, networks })
  }
  memory.save()
  t.deepEqual(new OptionMemory(scopeOf(t), file).get('c', 'shop'), named({ egress: 'db' }))
  memory.forget('c')
  memory.save()
  t.deepEqual(new OptionMemory(scopeOf(t), file).list(), [])
})
