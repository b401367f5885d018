/** /etc/midonet/midonet.json in the forms that editors produce: each is either accepted or rejected with its line and cause. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { agentSocket } from '../../cli/agent-socket.ts'
import { doubtfulVariables, readSettings } from '../../core/settings.ts'

function save(t: ExecutionContext, content: string | Buffer): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-settings-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const file = join(dir, 'midonet.json')
  writeFileSync(file, content)
  return file
}

const plain = '{ "flowLimit": 20000, "datapath": "ovs" }'

const forms: Readonly<Record<string, string | Buffer>> = {
  'in canonical form': plain,
  'with a byte-order mark and CRLF': `\uFEFF${plain.replace(' ', '\r\n')}\r\n`,
  'with comments and a trailing comma': `{\n// flows\n"flowLimit": 20000,\n"datapath": "ovs",\n}`,
  'with keys in another case': '{ "flowlimit": 20000, "DataPath": "OVS" }',
  'with variable names as keys': '{ "MIDONET_FLOW_LIMIT": "20000", "data-path": " ovs " }',
  'with a thousands separator': '{ "flow_limit": "20 000", "datapath": "ovs" }',
  'with a one-element list, which the first release accepted':
    '{ "flowLimit": [20000], "datapath": "ovs" }',
  'with empty values': '{ "flowLimit": 20000, "datapath": "ovs", "underlay": "", "store": null }',
}

for (const [name, content] of Object.entries(forms))
  test(`settings ${name} are read`, (t) => {
    t.deepEqual(readSettings({}, save(t, content)), readSettings({}, save(t, plain)))
    t.is(readSettings({}, save(t, content)).flowLimit, 20_000)
  })

test('an empty file has no settings', (t) => {
  t.deepEqual(readSettings({}, save(t, '\n')), readSettings({}, '/nonexistent'))
})

const mistakes: readonly (readonly [content: string | Buffer, expected: RegExp])[] = [
  ['{\n"flowLimit": 20000\n"datapath": "ovs"\n}', /json: line 3: a comma is missing before "data/],
  ['{ \u201CflowLimit\u201D: 20000 }', /line 1: \u201C is not a valid quotation mark/],
  ['flowLimit: 20000', /line 1: invalid value flowLimit.*such as \{ "flowLimit": 20000 \}/],
  ['MIDONET_FLOW_LIMIT=20000', /line 1: invalid value MIDONET_FLOW_LIMIT=20000/],
  [`{\n# flows\n"flowLimit": 20000 }`, /json: line 2: # does not start a comment; use \/\//],
  [Buffer.from(`\uFEFF${plain}`, 'utf16le'), /json cannot be read: .*UTF-16.*save it as UTF-8$/],
  ['[]', /is not a JSON object such as/],
  ['{ "flowLimitt": 20000 }', /unknown setting flowLimitt; did you mean flowLimit\?/],
  ['{ "colour": "red" }', /unknown setting colour; see midonet agent --help/],
  ['{ "flowLimit": 2000, "flow_limit": 3000 }', /flowLimit is set twice/],
  ['{ "flowLimit": true }', /must be a whole number from 1000 to 65000, not true/],
  ['{ "flowLimit": "many" }', /must be a whole number from 1000 to 65000, not "many"/],
  ['{ "datapath": "magic" }', /must be keep, auto, ovs or ebpf, not "magic"/],
  [
    Buffer.from('{\n"storePassword": "Straße" }', 'latin1'),
    /line 2 is not UTF-8; save the file as UTF-8$/,
  ],
]

for (const [content, expected] of mistakes)
  test(`a mistake in the file is reported: ${expected.source}`, (t) => {
    const file = save(t, content)
    t.throws(() => readSettings({}, file), { code: 'INVALID_SETTING', message: expected })
    t.is(agentSocket({}, file), '/run/midonet/agent.sock', 'a running agent is found nevertheless')
    t.is(agentSocket({ MIDONET_RUN_DIR: '/run/x' }, file), '/run/x/agent.sock')
  })

test('a running agent is found by the run directory in the file, even if another setting is invalid', (t) => {
  const file = save(t, '{ "flowLimit": true, "run_dir": "/run/other" }')
  t.throws(() => readSettings({}, file), { message: /flowLimit/ })
  t.is(agentSocket({}, file), '/run/other/agent.sock')
})

test('a secret is neither trimmed nor printed', (t) => {
  const file = save(t, '{ "storePassword": " a\u200Bb " }')
  t.is(readSettings({}, file).storePassword, ' a\u200Bb ')
  const wrong = save(t, '{ "storePassword": 4711 }')
  const { message = '' } = t.throws(() => readSettings({}, wrong)) ?? {}
  t.regex(message, /storePassword/)
  t.notRegex(message, /4711/)
})

test('misspelt variables are accepted or reported', (t) => {
  t.is(readSettings({ MIDONET_FLOWLIMIT: '2000' }, '/nonexistent').flowLimit, 2000)
  const both = { MIDONET_FLOWLIMIT: '2000', MIDONET_FLOW_LIMIT: '3000' }
  t.is(readSettings(both, '/nonexistent').flowLimit, 3000)
  t.deepEqual(doubtfulVariables({ MIDONET_UNDERLAI: 'x', MIDONET_SEED: '1', MIDONET_LONG: '1' }), [
    'MIDONET_UNDERLAI is not a known setting; did you mean MIDONET_UNDERLAY?',
  ])
})
