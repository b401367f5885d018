/** The DNS forwarder with a Docker Engine that gives 169.254.0.53 to all containers. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import test from 'ava'
import dns from 'dns-packet'
import { dnsForwarderLink } from '../../../gateway/host/nftables.ts'
import { limits as listenerLimits } from '../../../policy/dns/listener.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import {
  hostNamespaceOf,
  type LookUpOptions,
  lookUp,
  setResolvers,
} from '../../lab/dns-upstream.ts'
import {
  createUpstream,
  doctorsLine,
  loopback,
  problemCodes,
  resolves,
  startEngine,
  withProxy,
} from '../../lab/docker/daemon-dns.ts'
import { type Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { bindDatagrams, bindSocket } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const upstream = createUpstream()
const listed = 'listed.example.test:80'
let engine: Engine

const start = fixture(async () => {
  engine = await startEngine(upstream, withProxy)
  await network('user')
  await network('-d', 'midonet', 'net')
})

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(engine.log('node'))
  await engine.sh('/usr/bin/docker ps -aq | xargs -r /usr/bin/docker rm -f')
})

test.after.always(async () => {
  upstream.close()
  await engine?.close()
})

const network = (...words: string[]) => engine.mustDocker('network', 'create', ...words)
const withList = (list: string) => `name=net,driver-opt=org.midonet.egress=${list}`
const brief = { withinMs: 700 }

/** Asks 169.254.0.53 from the namespace of a container, and returns the response code. */
async function ask(container: string, name: string, how?: LookUpOptions): Promise<string> {
  return (await lookUp(await engine.namespaceOf(container), dnsProxyAddress, name, how)).rcode
}

function queryFor(name: string): Buffer {
  return dns.encode({ id: 1, flags: dns.RECURSION_DESIRED, questions: [{ name, type: 'A' }] })
}

test.serial('basics: all containers resolve, and an egress list needs no dns line', async (t) => {
  await start()
  const open = { plain: 'bridge', custom: 'user', hosted: 'host', unlisted: 'net' }
  for (const [name, attachment] of Object.entries(open)) {
    await engine.sleeper(name, attachment)
    t.true(await resolves(engine, name), name)
    t.is(await ask(name, 'other.example.test', { transport: 'tcp' }), 'NOERROR', name)
  }
  await engine.sleeper('job', withList(listed))
  t.true(await resolves(engine, 'job', 'listed.example.test'))
  t.false(await resolves(engine, 'job'))
  t.deepEqual(await problemCodes(engine), [])
  t.like(await engine.status(), { dnsForwarder: { state: 'default' }, repairs: [] })
})

test.serial('a bridge with a custom name resolves, and an internal one does not', async (t) => {
  await start()
  await network('-o', 'com.docker.network.bridge.name=custom0', 'named')
  await network('--internal', '--subnet', '10.9.0.0/24', 'inside')
  await engine.sleeper('named', 'named')
  t.true(await resolves(engine, 'named'))
  await engine.sleeper('inside', 'inside')
  await engine.exec('inside', 'ip', 'route', 'replace', 'default', 'via', '10.9.0.1')
  t.is(await ask('inside', 'internal.example.test', brief), 'TIMEOUT')
  t.false(upstream.names.includes('internal.example.test'))
  t.deepEqual(await problemCodes(engine), [])
  t.regex(await doctorsLine(engine), /^ok +dns +all containers use 169\.254\.0\.53/)
})

test.serial('a container with published ports on a bridge resolves through MidoNet', async (t) => {
  await start()
  await network('-d', 'midonet', '--subnet', '10.8.0.0/24', 'a-first')
  await engine.sleeper('web', 'user', '-p', '8080:80')
  await engine.mustDocker('network', 'connect', 'a-first', 'web')
  t.regex((await engine.exec('web', 'ip', 'route')).stdout, /default via 10\.8\.0\.1/)
  t.true(await resolves(engine, 'web'))
})

test.serial('the forwarder is no open resolver for the LAN', async (t) => {
  await start()
  await engine.sh(
    `ip -n outside route add 169.254.0.0/16 via ${hostAddress}; iptables -P FORWARD ACCEPT`,
  )
  t.teardown(async () => void (await engine.sh('iptables -P FORWARD DROP')))
  const name = 'lan.example.test'
  for (const transport of ['udp', 'tcp'] as const)
    t.is(await ask('outside', name, { ...brief, transport }), 'TIMEOUT')
  const counter = await engine.sh('nft list chain inet midonet dns_forward')
  t.regex(counter, /packets [1-9].* drop comment "not a client/)
  // The forwarder checks the source as well.
  await engine.sh('nft insert rule inet midonet dns_forward accept')
  t.is(await ask('outside', name, brief), 'TIMEOUT')
  t.false(upstream.names.includes(name))
})

test.serial('no entry of an egress list opens the forwarder', async (t) => {
  await start()
  await engine.sleeper('job', withList('host+169.254.0.0/16'))
  const namespace = await engine.namespaceOf('job')
  const name = 'secret.example.test'
  for (const transport of ['udp', 'tcp'] as const) {
    t.is(await ask('job', name, { transport }), 'NXDOMAIN')
    for (const address of ['169.254.0.54', '169.254.0.55', hostAddress])
      t.is((await lookUp(namespace, address, name, { ...brief, transport })).rcode, 'TIMEOUT')
  }
  // The proxy takes no fragments, so they follow the list to the host.
  await engine.exec('job', 'ip', 'link', 'set', 'eth0', 'mtu', '576')
  const socket = await bindDatagrams(namespace, '0.0.0.0', 0)
  t.teardown(() => void socket.close())
  const dropped = async () =>
    /packets (\d+).*not a client/.exec(await engine.sh('nft list table inet midonet'))?.[1]
  await engine.midonet('status')
  const before = await dropped()
  socket.send(Buffer.concat([queryFor(name)], 900), 53, dnsProxyAddress)
  await eventually(t, dropped, (count) => count !== before)
  t.false(upstream.names.includes(name))
})

test.serial(
  'the lookups of a container with an egress list stay filtered beside an open bridge',
  async (t) => {
    await start()
    await network('--subnet', '10.7.0.0/24', 'a-bridge')
    const name = 'second.example.test'
    const open = '--label=org.midonet.unfiltered=a-bridge'
    const dropRoute = async (container: string) =>
      engine.sh(`nsenter -t ${await engine.pidOf(container)} -n ip route delete ${dnsProxyAddress}`)
    // The same address has been allowed a moment ago.
    await engine.sleeper('before', 'a-bridge', '--ip', '10.7.0.9')
    t.true(await resolves(engine, 'before'))
    await engine.mustDocker('rm', '-f', 'before')
    await engine.mustDocker(
      'create',
      '--name',
      'job',
      open,
      '--network',
      withList(listed),
      image,
      'sh',
      '-c',
      `nslookup -type=a ${name} ${dnsProxyAddress}; sleep 1000`,
    )
    await engine.mustDocker('network', 'connect', '--ip', '10.7.0.9', 'a-bridge', 'job')
    await engine.mustDocker('start', 'job')
    await eventually(t, () => engine.mustDocker('logs', 'job'), /NXDOMAIN/)
    t.true(await resolves(engine, 'job', listed.replace(/:.*/, '')))
    // Without its route to the proxy, a query takes the bridge.
    await dropRoute('job')
    t.is(await ask('job', name, { transport: 'tcp' }), 'OTHER')
    t.regex(engine.log('node'), /the DNS forwarder refuses container/)
    // A running container loses the forwarder when it gets a list.
    await engine.sleeper('later', 'a-bridge', open)
    t.true(await resolves(engine, 'later'))
    const join = ['--driver-opt', `org.midonet.egress=${listed}`, 'net', 'later']
    await engine.mustDocker('network', 'connect', ...join)
    await dropRoute('later')
    t.is(await ask('later', name), 'OTHER')
    t.false(upstream.names.includes(name))
    await engine.mustDocker('network', 'disconnect', 'net', 'later')
    t.true(await resolves(engine, 'later'))
  },
)

test.serial('a flood of one container is cut off and leaves the others served', async (t) => {
  await start()
  for (const name of ['noisy', 'quiet']) await engine.sleeper(name, 'user')
  const socket = await bindDatagrams(await engine.namespaceOf('noisy'), '0.0.0.0', 0)
  t.teardown(() => void socket.close())
  // The forwarder answers a header without a question by itself.
  let responses = 0
  socket.on('message', () => responses++)
  const sent = 20 * listenerLimits.rate
  const startMs = performance.now()
  for (let at = 0; at < sent; at++) {
    await new Promise((done) => socket.send(Buffer.alloc(12), 53, dnsProxyAddress, done))
    if (at % 2_000 === 1_999) t.is(await ask('quiet', 'other.example.test'), 'NOERROR')
  }
  t.true(responses <= listenerLimits.rate * Math.ceil(1 + (performance.now() - startMs) / 1000))
  t.regex(engine.log('node'), /cannot serve container noisy: its queries beyond 1000 per second/)
})

test.serial('port 53 of the host stays free for other servers and for containers', async (t) => {
  await start()
  await engine.sleeper('app', 'bridge')
  const host = hostNamespaceOf(engine)
  const moveResolver = async (address: string, named = address, namespace = host) => {
    upstream.close()
    await upstream.listen(address, 53, namespace)
    await setResolvers(engine, named)
  }
  t.teardown(async () => {
    await engine.docker('rm', '-f', 'server')
    await moveResolver(loopback)
    await waitFor('the first resolver', () => resolves(engine, 'app'), true)
  })
  // dnsmasq listens on all addresses, and may do so before the agent starts.
  await engine.stopAgent()
  await moveResolver('0.0.0.0', '127.0.0.1')
  await engine.startAgent()
  t.true(await resolves(engine, 'app'))
  await moveResolver(outsideAddress, outsideAddress, await engine.namespaceOf('outside'))
  await engine.sleeper('server', 'bridge', '-p', '53:53/udp', '-p', '53:53')
  await eventually(t, () => resolves(engine, 'app'), true)
})

test.serial('damage to the link or the rules is repaired', async (t) => {
  await start()
  await engine.sleeper('app', 'bridge')
  const faults = [
    `ip address del 169.254.0.54/32 dev ${dnsForwarderLink}`,
    `ip route del ${dnsProxyAddress}`,
    `ip link set ${dnsForwarderLink} down`,
    `ip link del ${dnsForwarderLink}`,
    `sysctl -w net/ipv4/conf/${dnsForwarderLink}/forwarding=0`,
    'nft delete table inet midonet',
  ]
  const repairs = async () => (await engine.status()).repairs.length
  for (const fault of faults) {
    const before = await repairs()
    await engine.sh(fault)
    await waitFor(`the repair of ${fault}`, repairs, (count) => count > before)
    t.true(await resolves(engine, 'app'), fault)
  }
  t.deepEqual(await problemCodes(engine), [])
})

test.serial('a firewall that drops the queries is reported with a remedy', async (t) => {
  await start()
  await engine.sleeper('app', 'bridge')
  const iptables = (rule: string) => engine.sh(`iptables ${rule}`)
  // ufw does this by default.
  await iptables('-I INPUT -i docker0 -j DROP')
  t.true(await resolves(engine, 'app'))
  await iptables('-D INPUT 1')
  await iptables('-I DOCKER-USER -i docker0 -d 169.254.0.0/16 -j DROP')
  t.is(await ask('app', 'other.example.test', brief), 'TIMEOUT')
  t.deepEqual(await problemCodes(engine), ['firewall-drops-traffic'])
  const [problem = ''] = (await engine.status()).problems
  t.regex(problem, /DOCKER-USER .* drops the DNS queries of the containers on docker0/)
  await engine.sh(problem.split('firewall: ')[1] ?? 'false')
  t.true(await resolves(engine, 'app'))
  t.deepEqual(await problemCodes(engine), [])
  for (const _ of [1, 2, 3]) await iptables('-D DOCKER-USER 1')
  await iptables('-I OUTPUT -d 169.254.0.0/16 -j DROP')
  t.regex(await doctorsLine(engine), /^PROBLEM +dns .*the host's own queries get no response/)
  await iptables('-D OUTPUT 1')
  t.deepEqual(await problemCodes(engine), [])
})

test.serial('routes and addresses that hide the forwarder are reported', async (t) => {
  await start()
  await engine.sleeper('app', 'bridge')
  await engine.sh(
    `ip route add default via ${outsideAddress} table 52; ip rule add to 169.254.0.0/16 lookup 52 priority 5000`,
  )
  t.deepEqual(await problemCodes(engine), ['dns-forwarder-failed'])
  await engine.sh((await engine.status()).problems[0]?.split('run: ')[1] ?? 'false')
  t.true(await resolves(engine, 'app'))
  t.deepEqual(await problemCodes(engine), [])
  await engine.sh(`ip rule del priority 5000; ip address add ${dnsProxyAddress}/32 dev lo`)
  t.regex(await doctorsLine(engine), /^PROBLEM +dns .*the host itself has the address/)
  await engine.sh(`ip address del ${dnsProxyAddress}/32 dev lo`)
  t.deepEqual(await problemCodes(engine), [])
})

test.serial('a silent upstream server and a macvlan container are reported', async (t) => {
  await start()
  await engine.sleeper('app', 'bridge')
  upstream.tamper = () => []
  const codes = await Promise.all([1, 2, 3].map(() => ask('app', 'other.example.test')))
  t.deepEqual(codes, ['SERVFAIL', 'SERVFAIL', 'SERVFAIL'])
  await eventually(t, () => problemCodes(engine), ['dns-upstream-silent'])
  upstream.tamper = undefined
  await eventually(t, () => problemCodes(engine), [])
  await network('-d', 'macvlan', '-o', 'parent=eth0', '--subnet', '10.6.0.0/24', 'lan')
  await engine.sleeper('own', 'lan', '--dns', outsideAddress)
  await engine.sleeper('inherits', 'lan')
  await eventually(t, () => problemCodes(engine), ['dns-forwarder-unreachable'])
  t.regex((await engine.status()).problems.join(), /container inherits .* from network lan/)
})

test.serial('a build runs behind the default list of its network', async (t) => {
  await start()
  const hosts: unknown[] = []
  const server = createServer((request, response) => {
    hosts.push(request.headers.host)
    response.end('payload\n')
  })
  t.teardown(() => void server.close())
  const fd = bindSocket(await engine.namespaceOf('outside'), 'tcp', outsideAddress, 80)
  await once(server.listen({ fd }), 'listening')
  await network('-d', 'midonet', '-o', `org.midonet.egress=${listed}`, 'builds')
  const writeStep = (host: string) =>
    engine.sh(
      'mkdir -p /run/context; printf %s "$0" >/run/context/Dockerfile',
      `FROM ${image}\nRUN wget -O - http://${host}/\n`,
    )
  const buildClassic = async (host: string, attachment: string) => {
    await writeStep(host)
    const words = ['build', '--no-cache', '--force-rm', '--network', attachment, '/run/context']
    return engine.run('env', 'DOCKER_BUILDKIT=0', '/usr/bin/docker', ...words)
  }
  t.regex(
    (await buildClassic('listed.example.test', 'builds')).stdout,
    /payload.*Successfully built/s,
  )
  const denied = await buildClassic('other.example.test', 'builds')
  t.not(denied.code, 0)
  t.regex(denied.stdout, /bad address 'other\.example\.test'/)
  t.deepEqual(hosts.splice(0), ['listed.example.test'])
  t.is((await buildClassic('other.example.test', 'default')).code, 0)
  // The engine's BuildKit is called through the API, because newer clients need a plugin for it.
  const buildKit = (attachment: string) =>
    engine.sh(
      `tar -C /run/context -c . | curl -sS --unix-socket /run/docker.sock -H 'Content-Type: application/x-tar' --data-binary @- 'http://docker/build?version=2&nocache=1&networkmode=${attachment}'`,
    )
  for (const attachment of ['default', 'host'])
    t.regex(await buildKit(attachment), /moby\.image\.id/)
  t.is(hosts.splice(0).length, 3)
  t.regex(await buildKit('builds'), /network mode \\"builds\\" not supported by buildkit/)
})
