/** Containers with lists on several networks, options without effect, and networks that require a list. */

import {
  addRemoteAddresses,
  httpScript,
  proxyDns,
  remote,
  withPolicy,
} from '../../lab/docker/policy.ts'
import {
  engine,
  fetchFrom,
  listening,
  network,
  startScript,
  tryFrom,
  withSetup,
  witness,
} from '../../lab/docker/shared-engine.ts'
import { hostAddress, image } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const scenario = withSetup(async () => {
  await addRemoteAddresses()
  await network('back', '--subnet', '10.2.0.0/24')
  await network('front', '--subnet', '10.1.0.0/24')
  await witness('db', 'back')
})

const problems = async () => (await engine.status()).problemDetails ?? []
const codes = async () => (await problems()).map(({ code }) => code)
const output = async (...words: string[]) => (await engine.midonet(...words)).stdout

function connect(on: string, container: string, options: Record<string, string> = {}) {
  const flags = Object.entries(options).flatMap(([key, list]) => [
    '--driver-opt',
    `org.midonet.${key}=${list}`,
  ])
  return engine.mustDocker('network', 'connect', ...flags, on, container)
}

scenario('an external entry applies on the network with the default route', async (t) => {
  await startScript(t, 'outside', httpScript('outside', 80, 81))
  await witness('neighbor', 'back')
  await engine.sleeper('app', withPolicy('front', { egress: 'any:80' }), ...proxyDns)
  await connect('back', 'app', { egress: 'db:80' })
  t.regex((await engine.exec('app', 'ip', 'route')).stdout, /default via 10\.2\.0\.1/)
  t.is(await fetchFrom('app', remote.public), 'outside')
  t.regex(await fetchFrom('app', await engine.address('db', 'back')), /^db sees/)
  t.is(await tryFrom('app', remote.public, 81), 'refused')
  t.is(await tryFrom('app', await engine.address('neighbor', 'back')), 'refused')
  t.regex(await output('policy', 'show', 'app'), /any:80 +all addresses \(listed on front\)/)
  t.regex(await output('trace', 'app', `${remote.public}:80`), /egress entry "any:80"/)
  t.regex(await output('trace', 'app', `${remote.public}:81`), /not in its egress list on back/)
  t.deepEqual(await codes(), [])
  await engine.mustDocker('network', 'disconnect', 'front', 'app')
  await eventually(t, () => tryFrom('app', remote.public), 'refused')
})

scenario('the lookup of a listed container that is not running is no denial', async (t) => {
  const options = [...proxyDns, '--dns-search', 'corp.example']
  await engine.sleeper('early', withPolicy('front', { egress: 'cache:6379' }), ...options)
  await engine.exec('early', 'nc', 'cache', '6379')
  const flows = await output('flows', '--dropped', '--from', 'early')
  t.regex(flows, /cache +dns .*no running container is named cache/)
  t.notRegex(flows, /egress list/)
  t.notRegex(await engine.metrics(), /lookups_total\{.*container="early"/)
})

scenario('a published port is open to the clients in either ingress list', async (t) => {
  await witness('web', withPolicy('front', { ingress: 'any:80' }), '-p', '8080:80')
  await connect('back', 'web', { ingress: 'none' })
  await listening('web', 80)
  t.regex(await fetchFrom('outside', hostAddress, 8080), /^web sees/)
  t.regex(await fetchFrom('host', '127.0.0.1', 8080), /^web sees/)
  t.is(await tryFrom('db', await engine.address('web', 'back')), 'timeout')
})

scenario('a network without a list gets the other one, until it has its own', async (t) => {
  await startScript(t, 'outside', httpScript('outside', 80))
  await engine.sleeper('app', withPolicy('front', { egress: 'none' }), ...proxyDns)
  await connect('back', 'app')
  t.is(await tryFrom('app', remote.public), 'refused')
  t.is(await tryFrom('app', await engine.address('db', 'back')), 'refused')
  await engine.mustDocker('network', 'disconnect', 'back', 'app')
  await connect('back', 'app', { egress: 'any' })
  t.is(await fetchFrom('app', remote.public), 'outside')
  t.deepEqual(await codes(), [])
})

scenario('an alias with dots matches its container, also on an internal network', async (t) => {
  await network('inner', '--internal')
  await witness('xmpp', 'name=inner,alias=xmpp.meet.example')
  await witness('other', 'inner')
  await engine.sleeper('app', withPolicy('inner', { egress: 'xmpp.meet.example:80' }), ...proxyDns)
  const { stdout } = await engine.exec('app', 'wget', '-qO-', 'http://xmpp.meet.example/')
  t.regex(stdout, /^xmpp sees/)
  t.is(await tryFrom('app', await engine.address('other', 'inner')), 'refused')
  t.deepEqual(await codes(), [])
  await engine.mustDocker('rm', '-f', 'xmpp')
  await eventually(t, codes, ['policy-entry-unused'])
})

scenario('an ingress entry with the published port is reported', async (t) => {
  await engine.sleeper('app', withPolicy('front', { ingress: 'any:8080' }), '-p', '8080:80')
  await eventually(t, codes, ['policy-entry-unused'])
  for (const text of [await output('status'), await output('policy', 'show', 'app')])
    t.regex(text, /"any:8080" .* published port.*; write any:80$/m)
})

scenario('entries that cannot match are reported with their causes', async (t) => {
  const egress = 'db:80 db@back 127.0.0.1:80 [2001:db8::1]:80 git.example.com:22 absent:80'
  const hosts = ['--add-host', 'git.example.com:192.0.2.9']
  await engine.sleeper('app', withPolicy('front', { egress }), ...proxyDns, ...hosts)
  await connect('back', 'app', { egress: 'none' })
  await eventually(t, codes, Array(5).fill('policy-entry-unused'))
  for (const text of [await output('status'), await output('policy', 'show', 'app')])
    for (const cause of [
      /"db:80" .* db is on network back; move/,
      /"db@back" .* no network named back is on the same router/,
      /"127.0.0.1:80" .* write host/,
      /db8::1]:80" .* no IPv6 address/,
      /"git.example.com:22" .* extra_hosts.* write 192.0.2.9/,
    ])
      t.regex(text, cause)
})

scenario('options on a network of another driver are reported', async (t) => {
  await engine.mustDocker('network', 'create', '-o', 'org.midonet.egress=none', 'forgotten')
  await eventually(t, codes, ['network-options-ignored'])
  await engine.sleeper('app', withPolicy('forgotten', { egress: 'none' }))
  t.regex(await output('policy', 'show', 'app'), /no effect.*driver: midonet/)
})

scenario('a network that requires a policy refuses a container without its own list', async (t) => {
  const options = ['require-policy=true', 'ingress=none'].flatMap((option) => [
    '-o',
    `org.midonet.${option}`,
  ])
  await network('strict', ...options)
  const { stderr } = await engine.docker('run', '--rm', '--network', 'strict', image, 'true')
  t.regex(stderr, /require-policy=true, but the container has no list of its own/)
  await engine.sleeper('app', withPolicy('strict', { ingress: 'any' }))
  await engine.mustDocker('network', 'disconnect', 'strict', 'app')
  await connect('strict', 'app')
  await eventually(t, async () => (await engine.objects('endpoint')).length, 2)
  const invalid = ['-d', 'midonet', '-o', 'org.midonet.require-policy=maybe', 'invalid']
  t.regex((await engine.docker('network', 'create', ...invalid)).stderr, /must be true or false/)
})

scenario('a trace says that a name does not resolve across a router', async (t) => {
  for (const name of ['near', 'far']) await network(name, '-o', 'org.midonet.router=shared')
  await witness('web', 'near')
  await engine.sleeper('client', 'far')
  const address = await engine.address('web', 'near')
  t.true((await output('trace', 'client', 'web:80')).includes(`must use the address ${address}`))
})
