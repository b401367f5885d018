/** Comparison of the compiled schemas with zod's interpreter. */
import test from 'ava'
import { type Kind, schemas } from '../../topology/model.ts'
import { parseObject } from '../../topology/parse.ts'
import { bridgePort, endpoint, network, route, routerPort } from './fixture.ts'

const mac = '02:00:00:00:00:0a'
const condition = { ethType: { is: 0x800 }, dstPorts: { is: { first: 1, last: 2 }, not: true } }
const samples: readonly (readonly [Kind, object])[] = [
  ['port', bridgePort('p', { stations: [{ mac, addresses: ['10.1.0.5'] }], portGroups: ['g'] })],
  ['port', bridgePort('p', { machine: { sources: [{ mac, cidr: 'fe80::1/128' }] } })],
  ['port', routerPort('p')],
  ['route', route('r')],
  ['network', network('n', { options: { a: 'b' } })],
  ['endpoint', endpoint('e')],
  ['rule', { id: 'r', chain: 'c', position: 0, condition, action: { kind: 'jump', chain: 'd' } }],
]
const odd = [undefined, null, '', 'a b', 'word', -1, 0.5, 1500, true, [], ['word'], {}]

/** Yields variants of a value in which one field, at any depth, is replaced, removed or added. */
function* variantsOf(value: unknown): Generator<unknown> {
  yield* structuredClone(odd)
  if (typeof value !== 'object' || value === null) return
  if (!Array.isArray(value)) yield { ...value, unknown: 1 }
  for (const [name, part] of Object.entries(value)) {
    const others = Object.entries(value).filter(([other]) => other !== name)
    if (!Array.isArray(value)) yield Object.fromEntries(others)
    for (const variant of variantsOf(part))
      yield Object.assign(structuredClone(value), { [name]: variant })
  }
}

function partsOf(value: unknown): readonly object[] {
  if (typeof value !== 'object' || value === null) return []
  return [value, ...Object.values(value).flatMap(partsOf)]
}

test('parsing agrees with the schema and returns a frozen copy', (t) => {
  for (const [kind, sample] of samples) {
    t.notThrows(() => parseObject(kind, sample))
    for (const value of [sample, ...variantsOf(sample)]) {
      const expected = schemas[kind].safeParse(value)
      if (!expected.success) {
        t.throws(() => parseObject(kind, value), { name: 'InvalidObjectError' })
        continue
      }
      const object = parseObject(kind, value)
      t.deepEqual(object, expected.data)
      t.is(JSON.stringify(object), JSON.stringify(expected.data))
      t.true(partsOf(object).every(Object.isFrozen))
      t.false(partsOf(value).some(Object.isFrozen))
    }
  }
})
