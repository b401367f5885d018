/** Tests of the command parser. */
import test from 'ava'
import { catalog, childrenOf } from '../../cli/resource/catalog.ts'
import { parseCommand, verbWords } from '../../cli/shell/parse.ts'

/** All keywords of the CLI. */
const known = [
  ...new Set([
    ...verbWords,
    ...catalog.flatMap(({ name, attributes }) => [
      name,
      ...attributes.map((attribute) => attribute.name),
    ]),
  ]),
]

test('any keyword is a valid object name', (t) => {
  const named = childrenOf(undefined).filter(
    ({ create, attributes }) =>
      create !== undefined &&
      attributes.some(({ name, readOnly }) => name === 'name' && readOnly !== true),
  )
  t.true(named.length > 5)
  for (const { name } of named)
    for (const word of known) {
      for (const line of [
        [name, 'create', 'name', word],
        ['create', name, 'name', word],
        [name, 'list', 'name', word],
      ]) {
        const { path, values } = parseCommand(line)
        t.deepEqual(
          [path.map((step) => [step.collection.name, step.object]), values],
          [[[name, undefined]], [{ name: 'name', text: word, not: false }]],
          line.join(' '),
        )
      }
    }
})
