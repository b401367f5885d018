/** Stored lists and the default egress list on one host. */

import { writeFileSync } from 'node:fs'
import test from 'ava'
import type { PolicyInForce } from '../../../api/policy.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import { midonetCommand } from '../../lab/bundle.ts'
import { Engine, image } from '../../lab/engine.ts'
import {
  apiAddress,
  isReceiving,
  plainAddress,
  SandboxSite,
  wwwAddress,
} from '../../lab/traffic/sandbox-site.ts'
import { assertEchoes } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

let engine: Engine
let site: SandboxSite

const start = fixture(async () => {
  engine = await Engine.start([], {}, SandboxSite.prepare)
  site = await SandboxSite.open(engine)
  await network('net')
})

const network = (name: string, ...flags: string[]) =>
  engine.mustDocker('network', 'create', '-d', 'midonet', ...flags, name)
const failureOf = async (attachment: string, ...flags: string[]) =>
  (await engine.docker('run', '--rm', '--network', attachment, ...flags, image, 'true')).stderr
const codes = async () => (await engine.status()).problemDetails?.map(({ code }) => code) ?? []

async function restartAgent(settings = {}, signal: 'TERM' | 'KILL' = 'TERM'): Promise<void> {
  await engine.stopAgent(signal)
  await engine.startAgent('022', settings)
}

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(engine.log('node'))
  const ids = (await engine.mustDocker('ps', '-aq')).split('\n').filter((id) => id !== '')
  if (ids.length > 0) await engine.mustDocker('rm', '-f', ...ids)
})

test.after.always(async () => {
  site?.close()
  await engine?.close()
})

test.serial(
  'basics: a change reaches a running container, and ends only its own connections',
  async (t) => {
    await start()
    const address = `${plainAddress}:443-444`
    await site.policy('set', 'job', address, 'api.example.com:443-444/tcp')
    // Without an ingress list, the server's retransmissions would still arrive.
    const app = await site.start('app', '@job,driver-opt=org.midonet.ingress=none')
    t.is(await app.ask('www.example.org'), 'NXDOMAIN')
    t.is(await app.ask('api.example.com'), apiAddress)
    const open = async (to: string) => [await app.connect(to), await app.connect(to, 444)] as const
    const [byAddress, addressStream] = await open(plainAddress)
    const [byName, nameStream] = await open(apiAddress)

    await site.policy('add', 'job', 'www.example.org:443/tcp')
    t.is(await app.ask('www.example.org'), wwwAddress)
    const staying = await app.connect(wwwAddress)
    await assertEchoes(t, [byAddress, byName, staying])

    await site.policy('remove', 'job', address)
    t.false(await isReceiving(addressStream), 'the download from the address ends')
    t.false(await byAddress.echoes(undefined, 500), 'the idle connection to the address ends')
    t.true(await isReceiving(nameStream))

    await site.policy('remove', 'job', 'api.example.com:443-444/tcp')
    t.false(await isReceiving(nameStream), 'the download from the name ends')
    t.false(await byName.echoes(undefined, 500), 'the idle connection to the name ends')
    t.true(await app.isDenied(apiAddress))
    t.is(await app.ask('api.example.com'), 'NXDOMAIN')
    await assertEchoes(t, [staying, await app.connect(wwwAddress)])
    t.is(await app.ask('edge.example.net'), wwwAddress, 'the CNAME target of a kept name resolves')
    await t.throwsAsync(site.policy('rm', 'job'), { message: /in use by container app;/ })
    t.deepEqual(await codes(), [])
  },
)

test.serial('an exact name takes over the connections of a wildcard', async (t) => {
  await start()
  await site.policy('set', 'wide', '*.example.com:443/tcp', '*.example.org:443/tcp')
  const app = await site.start('app', '@wide')
  await Promise.all(['api.example.com', 'www.example.org'].map(app.ask))
  const [kept, lost] = [await app.connect(apiAddress), await app.connect(wwwAddress)]
  await site.policy('set', 'wide', 'api.example.com:443/tcp')
  await assertEchoes(t, [kept, await app.connect(apiAddress)])
  t.false(await lost.echoes(undefined, 500))
  const allowed = async () => {
    const { stdout } = await engine.run('cat', '/run/midonet/dns-addresses')
    const lines: readonly [string, string, string[]][] = JSON.parse(
      `[${stdout.trim().split('\n').join()}]`,
    )
    const groupsOf = (to: string) => lines.findLast(([, line]) => line === to)?.[2].length
    return [apiAddress, wwwAddress].map(groupsOf)
  }
  await eventually(t, allowed, [1, 0])
})

test.serial('no restart undoes a revocation', async (t) => {
  await start()
  await site.policy(
    'set',
    'job',
    'api.example.com:443/tcp',
    'www.example.org:443/tcp',
    plainAddress,
  )
  const first = await site.start('app', '@job', '--restart', 'always', '--stop-signal', 'KILL')
  await Promise.all(['api.example.com', 'www.example.org'].map(first.ask))
  const staying = await first.connect(wwwAddress)
  await site.policy('remove', 'job', 'api.example.com:443/tcp', plainAddress)
  await restartAgent({}, 'KILL')
  await assertEchoes(t, [staying])
  const check = async () => {
    const app = await site.enter('app')
    t.is(await app.ask('api.example.com'), 'NXDOMAIN')
    t.deepEqual(await Promise.all([apiAddress, plainAddress].map((to) => app.isDenied(to))), [
      true,
      true,
    ])
    await assertEchoes(t, [await app.connect(await app.ask('www.example.org'))])
  }
  await check()
  await engine.mustDocker('restart', 'app')
  await check()
  await engine.mustDocker('network', 'disconnect', 'net', 'app')
  await engine.mustDocker('network', 'connect', 'net', 'app')
  await check()
  await engine.stopDocker()
  await engine.startDocker()
  await eventually(t, () => engine.mustDocker('ps', '--format', '{{.Names}}'), 'app')
  await check()
})

test.serial('the diagnostics and the events name the stored list', async (t) => {
  await start()
  await site.policy('set', 'one', `${plainAddress}:443`)
  await site.policy('set', 'two', `${plainAddress}:443`)
  await site.start('first', '@one')
  const second = await site.start('second', 'host @two')
  await assertEchoes(t, [await second.connect(plainAddress)])
  const output = async (...words: string[]) => (await engine.midonet(...words)).stdout
  t.regex(await site.policy('show', 'second'), /44.1.9.9:443 +this address \(from @two\)/)
  for (const [name, list] of [
    ['first', '@one'],
    ['second', '@two'],
  ] as const) {
    const trace = await output('trace', name, `${plainAddress}:443`)
    t.true(trace.includes(`egress entry "44.1.9.9:443" of ${list}`), trace)
  }
  t.regex(await output('inspect', 'second'), /accept to 44.1.9.9:443.*from @two/)
  await eventually(t, async () => /of @two/.test(await output('flows', '--from', 'second')), true)
  await site.policy('add', 'two', 'db:5432')
  const events = await output('events', '--since', '1m')
  t.regex(events, /policyList create two \(entries=44.1.9.9:443\)/)
  t.regex(events, /policyList update two \(entries: 44.1.9.9:443 -> 44.1.9.9:443 db:5432\)\n$/)
  t.regex(await site.policy('ls'), /^two +44.1.9.9:443 db:5432 +second$/m)
})

test.serial('files, standard input and mistakes', async (t) => {
  await start()
  const file = '/run/list.txt'
  const text = '\ufeff# Observed\r\nAPI.example.com:443/tls  # 41 connections\r\n\r\ndb:5432\r\n'
  writeFileSync(`/proc/${engine.pid}/root${file}`, text)
  await site.policy('set', 'saved', '--file', file)
  const cli = `${midonetCommand} policy`
  const piped = await engine.run('sh', '-c', `${cli} ls saved | ${cli} set copy --file - --json`)
  t.like(JSON.parse(piped.stdout), { entries: ['api.example.com:443/tls', 'db:5432'] })
  await t.throwsAsync(site.policy('set', 'copy', '--file', '-'), { message: /input is empty/ })
  await t.throwsAsync(site.policy('rm', 'copy', 'db:5432'), { message: /policy remove NAME/ })
  t.is(await site.policy('rm', 'copy'), 'deleted the list copy')

  const egress = (list: string) => `name=net,driver-opt=org.midonet.egress=${list}`
  t.regex(await failureOf(egress('@savd')), /no stored list is named savd; did you mean saved\?/)
  await site.policy('set', 'open', 'any')
  t.regex(await failureOf(egress('@open')), /--dns 169.254.0.53/, 'the list may lose its any')
})

test.serial(
  'a restore brings back the entries, and keeps a newer list that is in use',
  async (t) => {
    await start()
    await site.policy('set', 'job', plainAddress)
    const app = await site.start('app', '@job')
    t.like(await engine.midonet('backup', '/run/backup.jsonl'), { code: 0 })
    await site.policy('set', 'job', apiAddress)
    await site.policy('set', 'newer', wwwAddress)
    await site.policy('set', 'unused', wwwAddress)
    const late = await site.start('late', '@job @newer')
    t.like(await engine.midonet('restore', '/run/backup.jsonl'), { code: 0 })
    for (const client of [app, late]) t.true(await client.isDenied(apiAddress))
    await assertEchoes(t, [await app.connect(plainAddress), await late.connect(plainAddress)])
    await assertEchoes(t, [await late.connect(wwwAddress)])
    await t.throwsAsync(site.policy('ls', 'unused'), { message: /no stored list/ })
  },
)

test.serial("the host's default applies to containers without another filter", async (t) => {
  await start()
  t.teardown(() => restartAgent())
  const earlier = await site.start('earlier', '')
  await restartAgent({ MIDONET_DEFAULT_EGRESS: '@base' })
  t.deepEqual(await codes(), ['default-egress-unusable', 'default-egress-unenforced'])
  t.regex(await failureOf('net'), /MIDONET_DEFAULT_EGRESS: no stored list is named base; create/)
  await assertEchoes(t, [await earlier.connect(plainAddress)])
  await site.policy('set', 'base', 'api.example.com:443/tcp')
  await t.throwsAsync(site.policy('rm', 'base'), { message: /in use by the default of host/ })
  t.regex(await failureOf('net'), /default egress list \(MIDONET_DEFAULT_EGRESS\) requires .*--dns/)

  await engine.mustDocker('restart', '-t', '0', 'earlier')
  const app = await site.enter('earlier')
  t.true(await app.isDenied(plainAddress))
  await assertEchoes(t, [await app.connect(await app.ask('api.example.com'))])
  await site.policy('add', 'base', plainAddress)
  await assertEchoes(t, [await app.connect(plainAddress)])
  t.like((await engine.ask<PolicyInForce[]>('/policy'))[0], { isHostDefault: true })
  await assertEchoes(t, [await (await site.start('own', 'any')).connect(wwwAddress)])

  await network('inner', '--internal')
  for (const name of ['left', 'right']) await engine.sleeper(name, 'inner')
  t.true(await engine.reaches('left', await engine.address('right', 'inner')))
  await eventually(t, codes, [])
  await network('bridged', '-o', 'org.midonet.gateway=docker')
  await engine.sleeper('outside-lists', 'bridged')
  const problems = async () => (await engine.status()).problems.join()
  const isReported = async () => /outside-lists: .*gateway=docker/.test(await problems())
  await eventually(t, isReported, true)
})

test.serial("a label's groups replace the default, but an image's label does not", async (t) => {
  await start()
  t.teardown(() => restartAgent())
  await restartAgent({ MIDONET_DEFAULT_EGRESS: `${apiAddress} 10.0.0.0/8 172.16.0.0/12` })
  const label = 'org.midonet.security-groups=closed'
  await engine.put(['chain', { id: 'closed', name: 'closed' }])
  const member = await site.start('member', '', '--label', label)
  await site.start('plain', '')
  await site.start('client', 'any')
  await engine.mustDocker('commit', '--change', `LABEL ${label}`, 'client', 'labelled')
  const flags = ['--name', 'untrusted', '--network', 'net', '--dns', dnsProxyAddress]
  await engine.mustDocker('run', '-d', ...flags, 'labelled', 'sleep', '1000')
  await eventually(t, codes, ['label-from-image', 'default-egress-unenforced'])
  await assertEchoes(t, [await member.connect(plainAddress)])
  t.true(await (await site.enter('untrusted')).isDenied(plainAddress))
  for (const name of ['member', 'untrusted'])
    t.true(await engine.isBlocked('client', await engine.address(name, 'net')), name)
  t.true(await engine.reaches('client', await engine.address('plain', 'net')))
})
