/** The DNS settings of dockerd, and the versions that keep queries inside an internal network. */
import { mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { keepsQueriesInternal } from '../../driver/dns/engine-dns.ts'
import { readDaemonDns } from '../../driver/engine/daemon-dns.ts'

test('only the known versions with the fix keep queries inside', (t) => {
  const fixed = ['23.0.11', '25.0.5', '26.0.0', '28.5.2+dfsg1']
  const others = ['20.10.24+dfsg1', '23.0.10', '24.0.9', '25.0.4', 'dev', '']
  t.deepEqual([...others, ...fixed].filter(keepsQueriesInternal), fixed)
})

test('the settings of dockerd come from its flags and its file', (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-dockerd-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  const file = join(dir, 'daemon.json')
  const words = ['/usr/bin/dockerd', '--dns-search=a.test', '--config-file', file]
  mkdirSync(join(dir, '7'))
  writeFileSync(join(dir, '7', 'cmdline'), words.join('\0'))
  writeFileSync(file, '{"dns": ["10.0.0.2", "10.0.0.3"]}')
  writeFileSync(join(dir, 'docker.pid'), '7')
  const read = () => readDaemonDns(join(dir, 'docker.sock'), dir)
  const { instance, startedMs, ...settings } = read()
  t.deepEqual(settings, { servers: ['10.0.0.2', '10.0.0.3'], search: ['a.test'], isInForce: true })
  utimesSync(join(dir, 'docker.pid'), 1, 1)
  t.false(read().isInForce)
  t.not(read().instance, instance)
  t.not(read().startedMs, startedMs)
  // The snap has replaced a dockerd that was killed.
  writeFileSync(join(dir, 'docker.pid'), '8')
  utimesSync(join(dir, 'docker.pid'), 1, 1)
  mkdirSync(join(dir, 'snap.docker'))
  writeFileSync(join(dir, 'snap.docker/docker.pid'), '7')
  t.like(read(), settings)
  writeFileSync(file, '{"dns": [')
  t.like(read(), { isInForce: false, failure: { file } })
})
