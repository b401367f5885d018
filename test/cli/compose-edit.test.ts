/** The edits of a user's Compose file, and their removal. */
import test, { type ExecutionContext } from 'ava'
import { parse, stringify } from 'yaml'
import { EditError, withSettings } from '../../cli/midonet/compose/edit.ts'
import {
  addedServices,
  marks,
  withoutMarks,
  withoutServices,
} from '../../cli/midonet/compose/marks.ts'
import { YamlText } from '../../cli/midonet/compose/yaml-text.ts'
import fc from '../fast-check.ts'

const label = (service: string, key: string, value: string) => ({
  path: ['services', service, 'labels', `org.midonet.${key}`],
  value,
})
const observed = [
  { path: ['services', 'web', 'dns'], value: ['169.254.0.53', '10.0.0.2'] },
  label('web', 'observe', 'true'),
  label('no', 'observe', 'true'),
  { path: ['networks', 'default', 'driver'], value: 'midonet' },
]
const enforced = [
  label('web', 'observe', 'false'),
  label('web', 'egress', '*.example.com:443 # a comment\ndb:5432\n'),
  label('web', 'ingress', '[fd00::1]:80'),
  label('no', 'egress', 'none'),
]

const files = {
  'an empty file': '',
  'only comments': '# mine\n\n# also mine',
  'blank keys': 'services: # mine\n  web:\nnetworks:\n  default:\n',
  'explicit nulls and empty collections': 'services: {}\nnetworks:\n  default: ~ # mine\n',
  'four spaces and comments':
    '---\n# top\nservices:\n    web:\n        # the ports\n        ports:\n        - 80:80 # http\n' +
    '        # end\n\n    # next\n    other:\n        image: x\n',
  'values that are replaced':
    'services:\n  web:\n    dns:\n      - 10.0.0.2 # office\n\n      # old\n      - 10.0.0.3\n' +
    '    labels:\n      org.midonet.egress: >-\n        a:1\n        b:2\n      tier: x\n' +
    'networks:\n  default:\n    driver: bridge # as always\n',
  'labels in a list':
    'services:\n  web:\n    labels:\n    - tier=x\n    - "org.midonet.observe=0"\n  "no":\n    labels: [a=b]\n',
  'a block scalar at the end': 'services:\n  web:\n    command: |\n      one\n      # two\n',
  'flow style':
    'services: { web: { dns: 10.0.0.2, labels: {a: b}, ports: ["80:80"] } } # mine\n' +
    'networks: {default: {internal: true, driver: bridge}}\n',
  JSON: '{"services":{"web":{"dns":"10.0.0.2"}},"networks":{"default":null}}',
  'indented JSON': JSON.stringify({ services: { web: { labels: { a: 'b' }, dns: [] } } }, null, 2),
  'anchors that are not touched':
    'x-common: &common\n  dns: 10.0.0.2\n  image: x\nservices:\n  web: &unused\n    <<: *common\n',
  'tags of Compose':
    'services:\n  web:\n    ports: !override\n      - 80:80\n    build: !reset null\n',
}

const savings = {
  'as it is': (text: string) => text,
  'with CRLF and a byte order mark': (text: string) => `\uFEFF${text.replaceAll('\n', '\r\n')}`,
  'without a final newline': (text: string) => text.replace(/(?<!two)\n$/, ''),
}

function check(t: ExecutionContext, original: string): void {
  const once = withSettings(original, observed)
  const twice = withSettings(once, enforced)
  const file = new YamlText(twice)
  t.deepEqual(file.document.errors, [], twice)
  t.notThrows(() => parse(twice, { logLevel: 'error' }), twice)
  for (const { path, value } of [...observed.slice(0, 1), ...observed.slice(2), ...enforced])
    t.deepEqual(file.read(path), value, twice)
  t.is(withSettings(twice, enforced), twice)
  t.is(withoutMarks(once), original, once)
  t.is(withoutMarks(twice), original, twice)
}

for (const [title, text] of Object.entries(files))
  test(`a file with ${title} gets its settings, and returns to the same bytes`, (t) => {
    for (const save of Object.values(savings)) check(t, save(text))
  })

test('a file in any style returns to the same bytes', (t) => {
  const optional = (fields: Record<string, fc.Arbitrary<unknown>>) =>
    fc.record(fields, { requiredKeys: [] })
  const word = fc.constantFrom('a', 'b c', 'x: y', '#z', 'two\nlines\n', '$$')
  const labels = fc.oneof(
    optional({ tier: word, 'org.midonet.egress': word, 'org.midonet.observe': fc.boolean() }),
    fc.subarray(['tier=x', 'org.midonet.egress=none', 'org.midonet.observe=1']),
  )
  const service = fc.option(optional({ image: word, dns: fc.array(word), labels, command: word }))
  const project = optional({
    networks: optional({ default: fc.option(optional({ driver: word, name: word })) }),
    services: optional({ other: service, web: service, no: service }),
  })
  const style = fc.record({
    collectionStyle: fc.constantFrom('any', 'flow'),
    indent: fc.integer({ min: 1, max: 4 }),
    indentSeq: fc.boolean(),
    flowCollectionPadding: fc.boolean(),
    lineWidth: fc.constantFrom(0, 30, 80),
    nullStr: fc.constantFrom('null', '~'),
  })
  fc.assert(
    fc.property(project, style, (value, options) =>
      check(t, stringify(value, { ...options, compat: 'yaml-1.1' })),
    ),
    { numRuns: 300 },
  )
})

test('each added line has a mark, and a replaced line stays as a comment', (t) => {
  const text = withSettings('networks:\n  default:\n    driver: bridge # mine\n', observed)
  t.is(
    text,
    `networks:
  default:
    driver: midonet # midonet:added
    # midonet:replaced driver: bridge # mine
services: # midonet:added
  web: # midonet:added
    dns: [169.254.0.53, 10.0.0.2] # midonet:added
    labels: # midonet:added
      org.midonet.observe: "true" # midonet:added
  "no": # midonet:added
    labels: # midonet:added
      org.midonet.observe: "true" # midonet:added
`,
  )
})

test('the lines and comments that a user writes among the added ones stay', (t) => {
  const edited = withSettings(`${marks.created}\n`, observed)
    .replace('  web: # midonet:added\n', '$&    # backups\n    volumes: [/data]\n')
    .replace('"true" # midonet:added', '$& # until Friday')
  const text = withoutMarks(withSettings(edited, enforced))
  t.is(text, 'services:\n  web:\n    # backups\n    volumes: [/data]\n      # until Friday\n')
})

test('only a file that a command has created ends with its lines', (t) => {
  t.is(withoutMarks(withSettings(`${marks.created}\n`, observed)), undefined)
  t.is(withoutMarks(withSettings('', observed)), '')
})

test('a shared anchor is never edited', (t) => {
  for (const text of [
    'services:\n  web: &web\n    image: x\n  other: *web\n',
    'services:\n  other: &web\n    image: x\n  web: *web\n',
    'x: &labels { a: b }\nservices:\n  web:\n    labels: *labels\n',
    'x: &common { labels: { a: b } }\nservices:\n  web:\n    <<: *common\n',
    'services:\n  web:\n    dns: &dns [10.0.0.2]\n  other:\n    dns: *dns\n',
  ])
    t.throws(() => withSettings(text, observed), { instanceOf: EditError, message: /anchor/ }, text)
})

test('the block of a service is removed only if the user has no line in it', (t) => {
  const text = withSettings('services:\n  web:\n    image: x\n', observed)
  t.deepEqual(addedServices(text), ['no'])
  t.deepEqual(Object.keys(parse(withoutServices(text, ['no'])).services), ['web'])
  const own = withSettings('', observed)
  t.deepEqual(Object.keys(parse(withoutServices(own, ['web', 'no']))), ['networks'])
})
