/**
 * The DNS proxy with a Docker Engine. The host's resolvers are mocks, on loopback and outside. All of 44.1.0.0/16
 * is a server outside the machine.
 */
import { createSocket } from 'node:dgram'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import dns from 'dns-packet'
import { formatIp } from '../../../packet/address.ts'
import { limits as addressLimits } from '../../../policy/dns/addresses.ts'
import { aliasOf } from '../../../topology/metadata.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../../topology/policy/list.ts'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import {
  exchange,
  hostNamespaceOf,
  type LookUpOptions,
  lookUp,
  MockUpstream,
  openSocket,
  setResolvers,
} from '../../lab/dns-upstream.ts'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { variedQueries, variedResponse } from '../../lab/traffic/dns-variety.ts'
import { assertEchoes, Sockets } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const [loopback, dockerResolver] = ['127.0.0.53', '127.0.0.11']
const upstream = new MockUpstream({
  'api.example.com': ['44.1.0.1'],
  'secret.example.com': ['44.1.0.2'],
  'www.example.org': { cname: 'edge.cdn.example.net' },
  'edge.cdn.example.net': ['44.1.0.3'],
  'stream.example.org': ['44.1.0.4'],
  'idle.example.org': ['44.1.0.5'],
  'host.example.org': [hostAddress],
  'big.example.org': Array.from({ length: 200 }, (_, at) => `44.1.1.${at + 1}`),
})
const killer = `--import ${new URL('../../lab/programs/worker-killer.js', import.meta.url).href}`
const opened: Sockets[] = []
let engine: Engine

test.after.always(async () => {
  for (const closable of [...opened, upstream]) closable.close()
  await engine?.close()
})

const start = fixture(async () => {
  engine = await Engine.start([], { NODE_OPTIONS: killer }, (engine) =>
    setResolvers(engine, loopback),
  )
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  await upstream.listen(loopback, 53, hostNamespaceOf(engine))
  await upstream.listen(outsideAddress, 53, await engine.namespaceOf('outside'))
  await (await socketsOf('outside')).serve(443)
  await network('net', '--subnet', '10.1.0.0/24')
})

function network(name: string, ...options: string[]): Promise<string> {
  return engine.mustDocker('network', 'create', '-d', 'midonet', ...options, name)
}

async function socketsOf(name: string): Promise<Sockets> {
  const sockets = new Sockets(await engine.namespaceOf(name))
  opened.push(sockets)
  return sockets
}

/** The server echoes, and speaks no TLS. */
const listed = 'api.example.com:443/tcp *.example.org:443/tcp'

/** Starts a container that uses the proxy. An empty list leaves its egress open. */
async function container(name: string, egress = listed, ...options: string[]) {
  await start()
  const attachment = egress === '' ? 'net' : `name=net,driver-opt=org.midonet.egress=${egress}`
  await engine.sleeper(name, attachment, '--dns', dnsProxyAddress, ...options)
  const [namespace, sockets] = [await engine.namespaceOf(name), await socketsOf(name)]
  return {
    namespace,
    sockets,
    /** Asks Docker's resolver, as the container's programs do. */
    ask: (host: string, how?: LookUpOptions) => lookUp(namespace, dockerResolver, host, how),
    askProxy: (host: string, how?: LookUpOptions) => lookUp(namespace, dnsProxyAddress, host, how),
    reaches: (address: string, port = 443) =>
      sockets
        .connect(address, port)
        .then((talk) => talk.echoes().finally(() => talk.socket.destroy())),
    isDenied: (address: string, port = 443) =>
      sockets.connect(address, port, 0, 700).then(
        () => false,
        () => true,
      ),
  }
}

async function removeContainers(): Promise<void> {
  for (const sockets of opened.splice(1)) sockets.close()
  const ids = (await engine.mustDocker('ps', '-aq')).split('\n').filter((id) => id !== '')
  if (ids.length > 0) await engine.mustDocker('rm', '-f', ...ids)
}

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(engine.log('node'))
  await removeContainers()
})

/** The codes of the problems, except for those of the floods and scans, which are reported for a minute. */
const codes = async () =>
  (await engine.status()).problemDetails
    ?.map(({ code }) => code)
    .filter((code) => !['dns-limit', 'sensor-limit'].includes(code))

const answer = (...addresses: string[]) => ({ rcode: 'NOERROR', addresses, isTruncated: false })
const noSuchName = { ...answer(), rcode: 'NXDOMAIN' }

test.serial('a lookup opens its addresses, for that container only', async (t) => {
  const [app, other] = [await container('app'), await container('other')]
  t.true(await app.isDenied('44.1.0.3'))
  t.deepEqual(await app.ask('api.example.com'), answer('44.1.0.1'))
  t.true(await app.reaches('44.1.0.1'))
  t.deepEqual(await app.ask('WWW.example.org', { transport: 'tcp' }), answer('44.1.0.3'))
  t.true(await app.reaches('44.1.0.3'))
  t.true(await other.isDenied('44.1.0.3'))
  t.deepEqual(await app.ask('secret.example.com'), noSuchName)
  t.false(upstream.names.includes('secret.example.com'))
  t.deepEqual(await app.ask('other'), answer(await engine.address('other', 'net')))
  await eventually(t, async () => (await engine.status()).problems, [])
})

/** Runs commands of the topology's command line. */
async function cli(...commands: string[]): Promise<void> {
  const { code, stderr } = await engine.midonet('cli', ...commands.flatMap((line) => ['-e', line]))
  if (code !== 0) throw new Error(stderr)
}

const inGroups = (groups: string) => ['--label', `org.midonet.security-groups=${groups}`]

if (isLong)
  test.serial('the group offline stops connections and queries, in any order', async (t) => {
    await start()
    await cli(
      ...['web', 'mail', 'offline', 'mail-out', 'offline-out'].map(
        (name) => `chain create name ${name}`,
      ),
      'chain mail-out add rule proto tcp dst-port 443 type accept',
      'chain offline-out add rule type drop',
      'chain offline-out add rule pos 1 dst 10.1.0.0/24 type accept',
    )
    const neighbor = await container('neighbor', '')
    await neighbor.sockets.serve(443)
    for (const groups of ['offline', 'web,offline', 'offline,web', 'mail,offline']) {
      const name = groups.replace(',', '-')
      const member = await container(name, '', ...inGroups(groups))
      t.true(await member.isDenied('44.1.0.1'), groups)
      t.true(await member.reaches(await engine.address('neighbor', 'net')), groups)
      for (const transport of ['udp', 'tcp'] as const)
        t.deepEqual(await member.ask(`${name}.example.com`, { transport }), noSuchName)
      t.false(upstream.names.includes(`${name}.example.com`))
    }
    const denials = async () => (await engine.midonet('flows', '--denied')).stdout
    await eventually(t, denials, /web-offline\.example\.com.* security group offline allows /)
    const open = await container('open', '', ...inGroups('mail,web'))
    t.deepEqual(await open.ask('api.example.com'), answer('44.1.0.1'))
    t.true(await open.reaches('44.1.0.1'))
    const flags = ['--rm', '--network', 'net', ...inGroups('web,offline')]
    const { stderr } = await engine.docker('run', ...flags, image, 'true')
    t.regex(stderr, /security group offline restricts egress, .* add "dns: 169\.254\.0\.53"/)
    t.is((await engine.docker('run', ...flags, '--dns', outsideAddress, image, 'true')).code, 0)
  })

if (isLong)
  test.serial("a member's queries go only to the servers that its rules allow", async (t) => {
    await start()
    await cli(
      'chain create name dns',
      'chain create name dns-out',
      'chain dns-out add rule type accept',
    )
    const member = await container('member', '', ...inGroups('dns'))
    const direct = await container('direct', '', '--dns', outsideAddress, ...inGroups('dns'))
    await engine.sleeper('early', 'net', ...inGroups('dns'))
    t.deepEqual(await member.ask('api.example.com'), answer('44.1.0.1'))
    await cli(
      'chain dns-out add rule pos 1 type drop',
      `chain dns-out add rule pos 1 dst ${outsideAddress}/32 proto udp dst-port 53 type accept`,
    )
    t.deepEqual(await member.ask('api.example.com'), noSuchName)
    t.deepEqual(await direct.ask('api.example.com'), answer('44.1.0.1'))
    t.deepEqual(await direct.askProxy('api.example.com', { transport: 'tcp' }), noSuchName)
    // Only the command checks for this problem. A change of a group is no event of Docker's.
    const problems = async () => (await engine.midonet('status', '--json')).stdout
    await eventually(t, problems, /container early has started before its security groups/)
    await engine.mustDocker('rm', '-f', 'early')
    await eventually(t, codes, [])
  })

if (isLong)
  test.serial('a resolved address stays open when its container changes networks', async (t) => {
    const app = await container('app')
    t.deepEqual(await app.ask('api.example.com'), answer('44.1.0.1'))
    await network('back', '--subnet', '10.2.0.0/24')
    const join = ['network', 'connect', '--driver-opt', 'org.midonet.egress=none', 'back', 'app']
    await engine.mustDocker(...join)
    t.regex((await engine.exec('app', 'ip', 'route')).stdout, /default via 10\.2\.0\.1/)
    t.true(await app.reaches('44.1.0.1'))
    t.deepEqual(await app.ask('www.example.org'), answer('44.1.0.3'))
    t.true(await app.reaches('44.1.0.3'))
    t.deepEqual(await app.ask('secret.example.com'), noSuchName)
    await engine.mustDocker('network', 'disconnect', 'back', 'app')
    t.true(await app.reaches('44.1.0.3'))
    for (const verb of ['disconnect', 'connect'])
      await engine.mustDocker('network', verb, 'net', 'app')
    t.true(await app.reaches('44.1.0.3'))
  })

test.serial(
  'the first act of a container can be a lookup, and the last takes the proxy along',
  async (t) => {
    await start()
    const attachment = `name=net,driver-opt=org.midonet.egress=${listed}`
    const run = ['run', '--rm', '--network', attachment, '--dns', dnsProxyAddress, 'midonet-test']
    const query = ['nslookup', '-type=a', '-retry=1', 'api.example.com', dnsProxyAddress]
    t.regex(await engine.mustDocker(...run, ...query), /Address: 44\.1\.0\.1/)
    const left = async () =>
      JSON.stringify(await engine.objects('port')) + (await engine.run('ip', '-o', 'link')).stdout
    await eventually(t, left, (text) => !/dns/.test(text))
  },
)

if (isLong) {
  test.serial('no upstream server sees an unlisted name, on loopback or elsewhere', async (t) => {
    const [app, closed] = [await container('app'), await container('closed', 'none')]
    for (const [server, from] of [
      [outsideAddress, hostAddress],
      [loopback, '127.0.0.1'],
    ] as const) {
      await setResolvers(engine, server)
      await eventually(
        t,
        () => app.ask('api.example.com').then(() => upstream.seen.at(-1)?.from),
        from,
      )
      upstream.seen.length = 0
      for (const type of ['A', 'AAAA', 'TXT', 'MX', 'NULL'] as const)
        for (const transport of ['udp', 'tcp'] as const) {
          t.deepEqual(await app.ask('data.example.com', { type, transport }), noSuchName)
          t.deepEqual(await closed.ask('api.example.com', { type, transport }), noSuchName)
        }
      t.deepEqual(await app.ask('4.3.2.1.in-addr.arpa', { type: 'PTR' }), noSuchName)
      const direct = await lookUp(app.namespace, outsideAddress, 'data.example.com', {
        withinMs: 700,
      })
      t.is(direct.rcode, 'TIMEOUT')
      t.deepEqual(upstream.names, [])
    }
  })

  test.serial("without the dns option, Docker may forward from the host's namespace", async (t) => {
    await start()
    const { Version } = await engine.askDocker<{ Version: string }>('/version')
    const bypasses: boolean[] = []
    for (const [at, server] of [outsideAddress, loopback].entries()) {
      await setResolvers(engine, server)
      await engine.sleeper(`plain${at}`, 'net')
      // No packet can leave a container without an interface.
      await engine.exec(`plain${at}`, 'ip', 'link', 'set', 'eth0', 'down')
      const [namespace, name] = [await engine.namespaceOf(`plain${at}`), `leak${at}.example.com`]
      await lookUp(namespace, dockerResolver, name, { withinMs: 5_000 })
      bypasses.push(upstream.names.includes(name))
    }
    t.log(`Docker ${Version}: remote ${bypasses[0]}, loopback ${bypasses[1]}`)
    t.deepEqual(bypasses, [Number.parseInt(Version, 10) >= 28, true])
  })

  test.serial('10,000 lookups of rotating addresses cause no SYN retransmission', async (t) => {
    const app = await container('app')
    let count = 0
    upstream.records.set('rotating.example.org', () => [formatIp(0x2c01_1000 + count++)])
    const begunMs = performance.now()
    for (let done = 0; done < 10_000; done++) {
      // The proxy drops queries beyond its rate.
      while (performance.now() - begunMs < done * 1.25) await sleep(5)
      const { rcode, addresses } = await app.ask('rotating.example.org')
      if (rcode !== 'NOERROR') return t.fail(`lookup ${done}: ${rcode}`)
      await (await app.sockets.connect(addresses[0] ?? '', 443)).end()
    }
    t.log(`${Math.round(performance.now() - begunMs)} ms`)
    const counters = readFileSync(app.namespace.replace('ns/net', 'net/netstat'), 'utf8')
    const [names = [], values = []] = counters.split('\n').map((line) => line.split(' '))
    t.is(values[names.indexOf('TCPSynRetrans')], '0')
    t.is(count, 10_000)
    const { stdout } = await engine.run('wc', '-l', '/run/midonet/dns-addresses')
    t.true(Number.parseInt(stdout, 10) <= 3 * addressLimits.perEndpoint + addressLimits.batch)
    await eventually(t, codes, [])
    return t.true(await app.isDenied('44.1.16.0'))
  })

  test.serial('lookups cause no upcall each', async (t) => {
    const open = await container('open', '')
    await eventually(
      t,
      async () => (await engine.status()).forwarding?.forwarder?.preparedFlows ?? 0,
      (n) => n > 0,
    )
    const upcalls = async () => (await engine.status()).forwarding?.forwarder?.upcalls ?? 0
    const ask = async () => {
      for (const transport of ['udp', 'tcp'] as const)
        t.deepEqual(await open.ask('secret.example.com', { transport }), answer('44.1.0.2'))
    }
    await ask()
    const before = await upcalls()
    for (let left = 100; left > 0; left--) await ask()
    t.true((await upcalls()) - before < 20)
  })

  test.serial(
    'a container in observe mode gets the same responses as without the proxy',
    async (t) => {
      const observed = await container('app', `${listed},driver-opt=org.midonet.observe=true`)
      await engine.sleeper('plain', 'net', '--dns', outsideAddress)
      const plain = await engine.namespaceOf('plain')
      upstream.tamper = variedResponse
      t.teardown(() => {
        upstream.tamper = undefined
      })
      for (const { title, query, transport } of variedQueries)
        for (const [direct, proxied] of [
          [outsideAddress, dnsProxyAddress],
          [dockerResolver, dockerResolver],
        ] as const) {
          const expected = await exchange(plain, direct, query, { transport })
          t.truthy(expected, `${title} at ${direct}`)
          t.deepEqual(
            await exchange(observed.namespace, proxied, query, { transport }),
            expected,
            `${title} at ${proxied}`,
          )
        }
    },
  )

  test.serial('a large answer is truncated over UDP and complete over TCP', async (t) => {
    const app = await container('app')
    const short = await app.askProxy('big.example.org')
    t.true(short.isTruncated && short.addresses.length > 0)
    t.is((await app.ask('big.example.org', { transport: 'tcp' })).addresses.length, 200)
    t.true(await app.reaches('44.1.1.200'))
  })

  test.serial(
    'a name that points at the host opens nothing, nor does the proxy namespace',
    async (t) => {
      const [app, open] = [await container('app'), await container('open', '')]
      const host = new Sockets(hostNamespaceOf(engine))
      opened.push(host)
      await host.serve(443)
      t.true(await open.reaches(hostAddress))
      t.deepEqual(await app.ask('host.example.org'), answer(hostAddress))
      t.true(await app.isDenied(hostAddress))
      const aliases = (await engine.objects('binding')).map((binding) =>
        formatIp(aliasOf(Number(binding.tunnelKey), 0)),
      )
      const targets = [...aliases, '169.254.0.54'].flatMap((to) =>
        [app, open].map((from) => ({ from, to })),
      )
      const results = await Promise.all(
        targets.map(({ from, to }) =>
          lookUp(from.namespace, to, 'secret.example.com', { withinMs: 700 }),
        ),
      )
      t.deepEqual([...new Set(results.map(({ rcode }) => rcode))], ['TIMEOUT'])
    },
  )

  test.serial("one container's flood leaves another's lookups alone", async (t) => {
    const [app, noisy] = [await container('app'), await container('noisy', 'none')]
    const flood = createSocket('udp4')
    t.teardown(() => void flood.close())
    flood.bind({ fd: openSocket(noisy.namespace, 2, 2) })
    const query = dns.encode({ questions: [{ name: 'flood.example.com', type: 'A' }] })
    for (let round = 0; round < 40; round++) {
      for (let left = 500; left > 0; left--) flood.send(query, 53, dnsProxyAddress)
      t.deepEqual(await app.ask('api.example.com'), answer('44.1.0.1'))
    }
    const { stdout } = await engine.midonet('status')
    t.regex(stdout, /the DNS proxy drops queries of noisy,/)
    await eventually(t, () => noisy.askProxy('flood.example.com', { withinMs: 300 }), noSuchName)
  })

  test.serial('the proxy answers over IPv6', async (t) => {
    await start()
    const { Version } = await engine.askDocker<{ Version: string }>('/version')
    const only6 = Number.parseInt(Version, 10) >= 28 ? ['--ipv4=false'] : []
    await network('six', '--ipv6', '--subnet', 'fd00:6::/64', ...only6)
    await engine.sleeper(
      'six',
      'name=six,driver-opt=org.midonet.egress=any',
      '--dns',
      dnsProxyAddress6,
    )
    const namespace = await engine.namespaceOf('six')
    for (const transport of ['udp', 'tcp'] as const)
      for (const server of [dnsProxyAddress6, ...(only6.length > 0 ? [dockerResolver] : [])])
        t.deepEqual(
          await lookUp(namespace, server, 'api.example.com', { transport }),
          answer('44.1.0.1'),
        )
  })

  test.serial(
    'the proxy reports a missing upstream server, and restores its interface',
    async (t) => {
      const app = await container('app')
      await setResolvers(engine)
      await eventually(t, codes, ['dns-upstream-missing'])
      t.is((await app.askProxy('api.example.com')).rcode, 'SERVFAIL')
      await setResolvers(engine, '127.0.0.54', loopback)
      await eventually(t, codes, [])
      for (const change of ['set midonet-dns down', 'delete midonet-dns']) {
        t.is((await engine.run('ip', 'link', ...change.split(' '))).code, 0)
        await eventually(
          t,
          () => app.askProxy('api.example.com', { withinMs: 500 }),
          answer('44.1.0.1'),
        )
      }
    },
  )

  test.serial(
    "a stream outlives its record's expiry, a worker's crash and an agent's restart",
    async (t) => {
      const app = await container('app')
      await app.ask('stream.example.org')
      await app.ask('api.example.com')
      const talk = await app.sockets.connect('44.1.0.4', 443)
      await engine.run('sh', '-c', 'kill -USR2 $(cat /run/midonet/agent.pid)')
      const forwarding = async () => (await engine.status()).forwarding
      await eventually(t, forwarding, (status) => status?.restarts === 1 && status.running)
      await assertEchoes(t, [talk])
      await engine.stopAgent('KILL')
      await assertEchoes(t, [talk])
      await engine.startAgent('022', timers({ dnsHold: 3_000 }))
      await assertEchoes(t, [talk])
      t.true(await app.reaches('44.1.0.1'), 'an address without a connection survives too')

      const late = await container('late')
      await late.ask('stream.example.org')
      const kept = await late.sockets.connect('44.1.0.4', 443)
      await late.ask('idle.example.org')
      await (await late.sockets.connect('44.1.0.5', 443)).end()
      for (const name of ['idle.example.org', 'stream.example.org']) upstream.records.delete(name)
      const saved = async () => (await engine.run('cat', '/run/midonet/dns-addresses')).stdout
      await eventually(t, saved, /"44\.1\.0\.5"\]/)
      t.true(await late.isDenied('44.1.0.5'))
      await assertEchoes(t, [kept])
      await engine.stopAgent()
      await engine.startAgent()
      await assertEchoes(t, [kept, talk])
      t.deepEqual(await late.ask('api.example.com'), answer('44.1.0.1'))
      await kept.end()
      await eventually(t, saved, /"44\.1\.0\.4"\]/)
      t.true(await late.isDenied('44.1.0.4'))
      await engine.stopAgent()
      await engine.startAgent('022', { NODE_OPTIONS: killer })
    },
  )

  test.serial(
    'idle connections keep their flows after a lookup of an address nearby',
    async (t) => {
      const app = await container('app', '*.example.com:443/tcp 44.1.0.0/24:443')
      const flows = async () => (await engine.midonet('dpctl', 'dump-flows')).stdout
      // The connections must use the prepared flow of the subnet, which the lookup withdraws.
      await eventually(t, flows, /44\.0\.255\.255/)
      const talks = await Promise.all(
        ['44.1.0.1', '44.1.0.9'].map((address) => app.sockets.connect(address, 443)),
      )
      t.notRegex(await flows(), /dst=44\.1\.0\.9\b/)
      await app.ask('api.example.com')
      for (const flow of [/dst=44\.1\.0\.1\b/, /dst=44\.1\.0\.9\b/])
        await eventually(t, flows, flow)
      await engine.stopAgent('KILL')
      t.teardown(() => engine.startAgent('022', { NODE_OPTIONS: killer }))
      await assertEchoes(t, talks)
    },
  )

  test.serial('a container that gets the address of another inherits nothing', async (t) => {
    const first = await container('first', '*.example.com:443/tcp')
    await first.ask('api.example.com')
    t.true(await first.reaches('44.1.0.1'))
    await engine.mustDocker('restart', '-t', '0', 'first')
    const sockets = await socketsOf('first')
    await t.throwsAsync(sockets.connect('44.1.0.1', 443, 0, 700))
  })

  // This test comes last, because its problem is reported for a minute.
  test.serial('a lookup that a busy worker fails is a problem', async (t) => {
    const app = await container('app')
    const toggle = () => engine.run('sh', '-c', 'kill -URG $(cat /run/midonet/agent.pid)')
    t.deepEqual(await app.askProxy('api.example.com'), answer('44.1.0.1'))
    await toggle()
    const failed = await app.askProxy('www.example.org').finally(toggle)
    t.is(failed.rcode, 'SERVFAIL')
    await eventually(t, codes, ['dns-lookup-timeout'])
    await eventually(t, async () => engine.log('node'), /a lookup of container app failed/)
  })
}
