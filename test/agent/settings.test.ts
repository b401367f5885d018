/** Precedence and validation of the settings, and the host ID. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { loadHostId } from '../../core/host/host-id.ts'
import { describeSettings, doubtfulVariables, readSettings } from '../../core/settings.ts'

const nowhere = '/nonexistent/midonet.json'

function folder(t: { teardown(clean: () => void): void }): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-settings-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  return dir
}

test('the environment overrides the file, and the file overrides the defaults', (t) => {
  const file = join(folder(t), 'midonet.json')
  writeFileSync(file, '{"flowLimit": 2000, "runDir": "/run/other"}')
  const settings = readSettings({ MIDONET_FLOW_LIMIT: '3000' }, file)
  t.is(settings.flowLimit, 3000)
  t.is(settings.runDir, '/run/other')
  t.is(settings.store, 'leveldb:/var/lib/midonet/store')
})

test('the default store follows the state directory', (t) => {
  t.is(readSettings({ MIDONET_STATE_DIR: '/srv/m' }, nowhere).store, 'leveldb:/srv/m/store')
})

test('the error for an invalid setting names its variable', (t) => {
  const wrong = (env: Record<string, string>) => () => readSettings(env, nowhere)
  t.throws(wrong({ MIDONET_FLOW_LIMIT: 'many' }), { message: /MIDONET_FLOW_LIMIT/ })
  t.throws(wrong({ MIDONET_RUN_DIR: 'run' }), { message: /must be an absolute path/ })
  t.throws(wrong({ MIDONET_DATAPATH: 'magic' }), { code: 'INVALID_SETTING' })
})

test('the DNS servers are a text or an array, without the proxy itself', (t) => {
  const read = (text: string) => readSettings({ MIDONET_DNS_SERVERS: text }, nowhere).dnsServers
  t.deepEqual(read('10.0.0.2, fd00::2'), ['10.0.0.2', 'fd00::2'])
  const file = join(folder(t), 'midonet.json')
  writeFileSync(file, '{"dnsServers": ["10.0.0.2"]}')
  t.deepEqual(readSettings({}, file).dnsServers, ['10.0.0.2'])
  for (const text of ['dns.example', '1.0.0.1 1.0.0.2 1.0.0.3 1.0.0.4'])
    t.throws(() => read(text), { message: /MIDONET_DNS_SERVERS.*up to three IP addresses/ })
  t.throws(() => read('FD6D:6964:6F:0::53'), { message: /other than the proxy itself/ })
})

test('a file that is not a JSON object is rejected', (t) => {
  const file = join(folder(t), 'midonet.json')
  writeFileSync(file, '[1]')
  t.throws(() => readSettings({}, file), { message: /is not a JSON object/ })
  writeFileSync(file, '{"unknown": 1}')
  t.throws(() => readSettings({}, file), { code: 'INVALID_SETTING' })
})

test('the removed setting of the fast path is ignored in the file and in the environment', (t) => {
  const file = join(folder(t), 'midonet.json')
  writeFileSync(file, '{ "fastPath": "on", "MIDONET_FAST_PATH": "off" }')
  const env = { MIDONET_FAST_PATH: 'on' }
  t.deepEqual(readSettings(env, file), readSettings({}, '/nonexistent'))
  t.deepEqual(doubtfulVariables(env), [])
})

test('every setting has a variable, a description and a default', (t) => {
  for (const [variable, meaning, value] of describeSettings()) {
    t.regex(variable, /^MIDONET_[A-Z_]+$/)
    t.true(meaning.length > 10 && value !== 'undefined', variable)
  }
})

test('the host id is generated once and persisted', (t) => {
  const dir = folder(t)
  const id = loadHostId(dir)
  t.regex(id, /^[0-9a-f-]{36}$/)
  t.is(loadHostId(dir), id)
  writeFileSync(join(dir, 'host-id'), 'half')
  t.throws(() => loadHostId(dir), {
    code: 'INVALID_HOST_ID',
    message: /restore the file, or delete it/,
  })
})

test('the error for a read-only state directory names it and a remedy', (t) => {
  t.throws(() => loadHostId('/proc/midonet'), {
    code: 'UNWRITABLE',
    message: /^cannot write to \/proc\/midonet \(.*set MIDONET_STATE_DIR/,
  })
})

test('a metadata CA is rejected unless the metadata service uses HTTPS', (t) => {
  const read = (url: string) => () =>
    readSettings({ MIDONET_METADATA_CA: '/ca.crt', MIDONET_METADATA_SERVER: url }, '/nonexistent')
  for (const url of ['', 'http://controller:8775'])
    t.throws(read(url), { message: /MIDONET_METADATA_CA.*an https URL/ })
  t.is(read('https://controller:8775')().metadataCa, '/ca.crt')
})
