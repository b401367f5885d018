/** /etc/midonet/midonet.json as people save it: the same settings, or a message with line and cause. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { doubtfulVariables, readSettings } from '../../agent/settings.ts'
import { agentSocket } from '../../cli/agent-socket.ts'

function save(t: ExecutionContext, content: string | Buffer): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-settings-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const file = join(dir, 'midonet.json')
  writeFileSync(file, content)
  return file
}

const plain = '{ "flowLimit": 20000, "datapath": "ovs" }'

const forms: Readonly<Record<string, string | Buffer>> = {
  'as it should be': plain,
  'with a byte-order mark and CRLF': `\uFEFF${plain.replace(' ', '\r\n')}\r\n`,
  'in UTF-16': Buffer.from(`\uFEFF${plain}`, 'utf16le'),
  'with comments, and a comma at the end': `{\n// flows\n"flowLimit": 20000,\n"datapath": "ovs",\n}`,
  'with keys of other letters': '{ "flowlimit": 20000, "DataPath": "OVS" }',
  'with the names of variables': '{ "MIDONET_FLOW_LIMIT": "20000", "data-path": " ovs " }',
  'with thousands apart': '{ "flow_limit": "20 000", "datapath": "ovs" }',
  'with a list of one, as the first version took it': '{ "flowLimit": [20000], "datapath": "ovs" }',
  'with nothing in some':
    '{ "flowLimit": 20000, "datapath": "ovs", "underlay": "", "store": null }',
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
  ['{ \u201CflowLimit\u201D: 20000 }', /line 1: \u201C is another sign than "/],
  ['flowLimit: 20000', /line 1: flowLimit is no value.*such as \{ "flowLimit": 20000 \}/],
  ['MIDONET_FLOW_LIMIT=20000', /line 1: MIDONET_FLOW_LIMIT=20000 is no value/],
  ['[]', /is not a JSON object of settings/],
  ['{ "flowLimitt": 20000 }', /there is no setting flowLimitt; did you mean flowLimit\?/],
  ['{ "colour": "red" }', /there is no setting colour; midonet --help lists them/],
  ['{ "flowLimit": 2000, "flow_limit": 3000 }', /flowLimit stands there twice/],
  ['{ "flowLimit": true }', /must be a whole number from 1000 to 65000, not true/],
  ['{ "flowLimit": "many" }', /must be a whole number from 1000 to 65000, not "many"/],
  ['{ "datapath": "magic" }', /must be keep, auto, ovs or ebpf, not "magic"/],
  [
    Buffer.from('{\n"storePassword": "Straße" }', 'latin1'),
    /line 2 is not UTF-8; save the file as UTF-8$/,
  ],
]

for (const [content, expected] of mistakes)
  test(`a mistake in the file is told: ${expected.source}`, (t) => {
    const file = save(t, content)
    t.throws(() => readSettings({}, file), { code: 'INVALID_SETTING', message: expected })
    t.is(agentSocket({}, file), '/run/midonet/agent.sock', 'a running agent is found nevertheless')
    t.is(agentSocket({ MIDONET_RUN_DIR: '/run/x' }, file), '/run/x/agent.sock')
  })

test('a running agent is found where the file says, whatever else is wrong there', (t) => {
  const file = save(t, '{ "flowLimit": true, "run_dir": "/run/other" }')
  t.throws(() => readSettings({}, file), { message: /flowLimit/ })
  t.is(agentSocket({}, file), '/run/other/agent.sock')
})

test('a secret is taken to the letter, and not told', (t) => {
  const file = save(t, '{ "storePassword": " a\u200Bb " }')
  t.is(readSettings({}, file).storePassword, ' a\u200Bb ')
  const wrong = save(t, '{ "storePassword": 4711 }')
  const { message = '' } = t.throws(() => readSettings({}, wrong)) ?? {}
  t.regex(message, /storePassword/)
  t.notRegex(message, /4711/)
})

test('misspelt variables are understood, or told', (t) => {
  t.is(readSettings({ MIDONET_FLOWLIMIT: '2000' }, '/nonexistent').flowLimit, 2000)
  const both = { MIDONET_FLOWLIMIT: '2000', MIDONET_FLOW_LIMIT: '3000' }
  t.is(readSettings(both, '/nonexistent').flowLimit, 3000)
  t.deepEqual(doubtfulVariables({ MIDONET_UNDERLAI: 'x', MIDONET_SEED: '1', MIDONET_LONG: '1' }), [
    'MIDONET_UNDERLAI is no setting; did you mean MIDONET_UNDERLAY?',
  ])
})
