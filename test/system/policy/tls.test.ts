/** Entries with `/tls` on a Docker Engine, with the kernel's TCP and OpenSSL at both ends, and two sites on one address. */
import { once } from 'node:events'
import { createServer, Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type TLSSocket } from 'node:tls'
import test from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { lookUp, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { bindSocket } from '../../lab/traffic/sockets.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'
import { eventually } from '../../wait.ts'

const [listed, other] = ['listed.example.com', 'other.example.net']
const [address, address6] = ['44.1.0.1', '2001:db8:44::1']
const upstream = new MockUpstream({ [listed]: [address, address6], [other]: [address] })
const sites = new TlsSites([listed, other])
const opened: Socket[] = []
let engine: Engine

test.after.always(async () => {
  for (const server of [upstream, sites]) server.close()
  await engine?.close()
})

const start = fixture(async () => {
  engine = await Engine.start([], {}, async (engine) => {
    await setResolvers(engine, outsideAddress)
    await engine.run('ip', 'address', 'add', '2001:db8::1/64', 'dev', 'eth0', 'nodad')
    await engine.outside('ip', 'address', 'add', '2001:db8::2/64', 'dev', 'eth0', 'nodad')
    await engine.run('ip', '-6', 'route', 'replace', 'default', 'via', '2001:db8::2')
    await engine.outside('ip', '-6', 'route', 'replace', 'default', 'via', '2001:db8::1')
  })
  const outside = await engine.namespaceOf('outside')
  for (const added of [address, address6]) {
    await engine.outside('ip', 'address', 'add', added, 'dev', 'lo')
    await sites.listen(outside, added)
  }
  await upstream.listen(outsideAddress, 53, outside)
  const subnets = ['--subnet', '10.1.0.0/24', '--ipv6', '--subnet', 'fd00:1::/64']
  await engine.mustDocker('network', 'create', '-d', 'midonet', ...subnets, 'net')
})

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(engine.log('node'))
  for (const socket of opened.splice(0)) socket.destroy()
  sites.forget()
  await engine.docker('rm', '-f', 'app')
})

/** Starts the container, which has looked up the listed name. */
async function container(attachment: string) {
  await start()
  await engine.sleeper('app', attachment, ...proxyDns)
  const namespace = await engine.namespaceOf('app')
  for (const type of ['A', 'AAAA'] as const)
    await lookUp(namespace, dnsProxyAddress, listed, { type })
  const tcp = async (host: string, port = 443) => {
    const options = {
      fd: bindSocket(namespace, 'tcp', host.includes(':') ? '::' : '0.0.0.0', 0),
      manualStart: true,
    }
    const socket = new Socket(options).connect({ host, port })
    opened.push(socket)
    await once(socket, 'connect')
    return socket
  }
  return {
    namespace,
    tcp,
    tls: async (name: string, host = address) => secure(await tcp(host), name),
  }
}

async function secure(socket: Duplex, servername: string): Promise<TLSSocket> {
  const secured = connect({ socket, servername, rejectUnauthorized: false })
  await once(secured, 'secureConnect')
  return secured.on('error', () => secured.destroy())
}

/** Returns the site that responds on a connection, which stays open. */
async function siteOf(socket: TLSSocket): Promise<string | undefined> {
  socket.write('GET / HTTP/1.1\r\nHost: site\r\n\r\n')
  const [response] = await once(socket, 'data', { signal: AbortSignal.timeout(30_000) })
  return /Page of ([\w.]+)/.exec(String(response))?.[1]
}

/** Sends all that is written in small pieces. With Nagle's algorithm, each waits for the previous acknowledgment. */
function inPieces(socket: Socket): Duplex {
  const pieces = new Duplex({
    read() {},
    async write(bytes: Buffer, _, done) {
      for (let at = 0; at < bytes.length; at += 50) {
        socket.write(bytes.subarray(at, at + 50))
        await sleep(2)
      }
      done()
    },
  })
  socket.on('data', (bytes) => pieces.push(bytes)).on('error', (error) => pieces.destroy(error))
  return pieces
}

const reset = { code: 'ECONNRESET' }

test.serial('basics: only the listed site of an address can be reached', async (t) => {
  const app = await container(withPolicy('net', { egress: '*.example.com:443/tls' }))
  for (const host of [address, address6]) {
    t.is(await siteOf(await app.tls(listed, host)), listed)
    t.is(await siteOf(await secure(inPieces(await app.tcp(host)), listed)), listed)
    await t.throwsAsync(app.tls(other, host), reset)
    await t.throwsAsync(secure(inPieces(await app.tcp(host)), other), reset)
    await t.throwsAsync(app.tls('', host), reset)
    await t.throwsAsync(app.tcp(host, 80), { code: 'ECONNREFUSED' })
  }
  t.false(sites.hellos.includes(other))
  // The server has closed the four connections of each family that were denied after their handshakes.
  const established = () => engine.outside('ss', '-Htn', 'state', 'established', 'sport', '443')
  await eventually(t, async () => (await established()).stdout.trim().split('\n').length, 4)
  const denied = async () => (await engine.midonet('flows', '--dropped')).stdout
  await eventually(t, denied, /the TLS server name other\.example\.net is not/)
  await eventually(t, denied, /has no TLS server name/)
  const { stdout } = await engine.midonet('trace', 'app', `${listed}:443`)
  t.regex(stdout, /allowed by "\*\.example\.com:443\/tls", if the TLS server name matches/)
  t.deepEqual((await engine.status()).problems, [])
})

if (isLong) {
  test.serial('the kernel forwards a plain entry beside a connection with /tls', async (t) => {
    const app = await container(withPolicy('net', { egress: `${listed}:443/tls ${other}:443` }))
    const checked = await app.tls(listed)
    const opening = await app.tcp(address)
    await lookUp(app.namespace, dnsProxyAddress, other)
    const all = [checked, await secure(opening, listed), await app.tls(other)]
    const served = () => Promise.all(all.map(siteOf))
    t.deepEqual(await served(), [listed, listed, other])
    await engine.signalAgent('STOP')
    t.teardown(() => engine.signalAgent('CONT'))
    t.deepEqual(await served(), [listed, listed, other])
  })

  test.serial(
    'a server may speak first, before and after the lookup of a name with /tls',
    async (t) => {
      const app = await container(withPolicy('net', { egress: `${listed}:25 ${other}:25/tls` }))
      const accepted: Socket[] = []
      const server = createServer((socket) => {
        accepted.push(socket.on('error', () => socket.destroy()))
        socket.write('220')
      })
      t.teardown(() => void server.close())
      const fd = bindSocket(await engine.namespaceOf('outside'), 'tcp', address, 25)
      await once(server.listen({ fd }), 'listening')
      const read = async (socket: Socket) =>
        String(await once(socket, 'data', { signal: AbortSignal.timeout(30_000) }))
      const before = await app.tcp(address, 25)
      t.is(await read(before), '220')
      await lookUp(app.namespace, dnsProxyAddress, other)
      const after = await app.tcp(address, 25)
      t.is(await read(after), '220')
      await engine.signalAgent('STOP')
      t.teardown(() => engine.signalAgent('CONT'))
      for (const socket of accepted) socket.write('250')
      t.deepEqual(await Promise.all([before, after].map(read)), ['250', '250'])
    },
  )

  test.serial(
    'a verified connection outlives the agent, and a new one is checked again',
    async (t) => {
      const app = await container(
        withPolicy('net', { egress: `${listed}:443/tls`, ingress: 'none' }),
      )
      const kept = [await app.tls(listed), await app.tls(listed, address6)]
      const areServed = async () =>
        t.deepEqual(await Promise.all(kept.map(siteOf)), [listed, listed])
      for (const signal of ['KILL', 'TERM'] as const) {
        await areServed()
        await engine.stopAgent(signal)
        await areServed()
        await engine.startAgent()
        await areServed()
        await t.throwsAsync(app.tls(other), reset)
      }
    },
  )

  test.serial('the flows of closed connections are removed', async (t) => {
    const app = await container(withPolicy('net', { egress: `${listed}:443/tls` }))
    const flowsOfPorts = async () =>
      (await engine.dpctl('dump-flows')).match(/src=\d+,dst=443\b/g)?.length ?? 0
    const all = await Promise.all(Array.from({ length: 40 }, () => app.tls(listed)))
    t.true((await flowsOfPorts()) >= all.length)
    for (const socket of all) socket.resume().end()
    await eventually(t, flowsOfPorts, 0)
  })

  test.serial('observe mode suggests /tls for the name that the client has sent', async (t) => {
    const app = await container('name=net,driver-opt=org.midonet.observe=true')
    await lookUp(app.namespace, dnsProxyAddress, other)
    ;(await app.tcp(address)).destroy()
    t.is(await siteOf(await app.tls(listed)), listed)
    await engine.docker('rm', '-f', 'app')
    const { services } = JSON.parse(
      (await engine.midonet('policy', 'suggest', 'net', '--json')).stdout,
    )
    t.deepEqual(services[0].egress, [`${listed}:443/tls`, `${other}:443`])
  })
}
