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

test('the copy of a service gets the options of its Compose file, and no other container does', (t) => {
  const memory = new OptionMemory(scopeOf(t), join(directoryOf(t), 'options'))
  const record = (id: string, name: string, hash: string, options = {}, names = ['web']) => {
    const networks = [{ id: '', name: 'shop', endpoint: '', names, options }]
    memory.record({ id, name, hostsPath: undefined, networks, compose: { service: 'web', hash } })
    return memory.get(id, 'shop')
  }
  record('original', 'shop-web-1', 'a', named({ egress: 'db' }))
  record('original', 'shop-web-1-old', 'a', named({ ingress: 'none' }), [])
  memory.forget('original')
  t.deepEqual(memory.list(), [])
  t.deepEqual(record('copy', 'shop-web-1', 'a'), named({ egress: 'db' }))
  t.deepEqual(record('edited', 'shop-web-1', 'b'), {})
  t.deepEqual(record('impostor', 'job', 'a'), {})
  record('connected', 'shop-api-1', 'c', named({ egress: 'db' }), [])
  t.deepEqual(record('recreated', 'shop-api-1', 'c'), {})
})
