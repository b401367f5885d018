/** The check of the server name on a Docker Engine, with the kernel's TCP and OpenSSL at both ends, and sites on one address. */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { createServer, Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type TLSSocket } from 'node:tls'
import test from 'ava'
import type { FlowList } from '../../../api/inspect-view.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { hello } from '../../isolation/client-hello.ts'
import { recordedHellos, recordedName } from '../../isolation/recorded-hellos.ts'
import { lookUp, MockUpstream } from '../../lab/dns-upstream.ts'
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { siteAddresses, startSiteEngine } from '../../lab/docker/site-engine.ts'
import type { Engine } from '../../lab/engine.ts'
import { bindSocket } from '../../lab/traffic/sockets.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'
import { eventually } from '../../wait.ts'

const [listed, other] = ['listed.example.com', 'other.example.net']
/** The container never looks this name up. */
const sibling = 'sibling.example.com'
const [address, address6] = siteAddresses
const isEbpf = process.env.MIDONET_DATAPATH !== 'ovs'
const upstream = new MockUpstream({ [listed]: [address, address6], [other]: [address] })
const sites = new TlsSites([listed, sibling, other])
const opened: Socket[] = []
let engine: Engine
/** The number of containers so far. Each has its own addresses, and so its own lines in the history. */
let containers = 0

test.after.always(async () => {
  for (const server of [upstream, sites]) server.close()
  await engine?.close()
})

const start = fixture(async () => {
  engine = await startSiteEngine(upstream, sites)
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
  const host = 10 + ++containers
  const addresses = `ip=10.1.0.${host},ip6=fd00:1::${host}`
  await engine.sleeper('app', `${attachment},${addresses}`, ...proxyDns)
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
    source: `10.1.0.${host}`,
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

/** Returns the allowed lines of `midonet flows`, with their cells separated by bars. */
async function allowedFlows(source: string): Promise<readonly string[]> {
  const { stdout } = await engine.midonet('flows', '--from', source)
  const rows = stdout.split('\n').map((line) => line.split(/ {2,}/).slice(2))
  return rows
    .filter((cells) => cells[3]?.startsWith('allowed'))
    .map((cells) => cells.toSpliced(2, 1).join(' | '))
    .sort()
}

/** Returns the lines of `midonet policy report`, without the first. */
async function reportLines(): Promise<readonly string[]> {
  const { stdout } = await engine.midonet('policy', 'report', 'app')
  return stdout.trim().replace(/ +/g, ' ').split('\n').slice(1)
}

const reset = { code: 'ECONNRESET' }

test.serial('basics: only the listed site of an address can be reached', async (t) => {
  const app = await container(withPolicy('net', { egress: '*.example.com:443' }))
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
  await eventually(t, denied, /checks the TLS server name, but the connection has none/)
  const { stdout } = await engine.midonet('trace', 'app', `${listed}:443`)
  t.regex(stdout, /allowed by "\*\.example\.com:443", if the TLS server name matches/)
  const { problems } = await engine.status()
  t.is(problems.length, 1, problems.join())
  t.regex(problems.join(), /had no TLS server name; .* listed\.example\.com:443\/tcp/)
})

if (isLong) {
  test.serial('the kernel forwards an entry with /tcp beside a checked connection', async (t) => {
    const app = await container(withPolicy('net', { egress: `${listed}:443 ${other}:443/tcp` }))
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
      const app = await container(withPolicy('net', { egress: `${listed}:443`, ingress: 'none' }))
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

  test.serial(
    'a connection has no flow of its own on eBPF, and elsewhere until it ends',
    async (t) => {
      const app = await container(withPolicy('net', { egress: `${listed}:443` }))
      const flowsOfPorts = async () =>
        (await engine.dpctl('dump-flows')).match(/src=\d+,dst=443\b/g)?.length ?? 0
      const all = await Promise.all(Array.from({ length: 40 }, () => app.tls(listed)))
      if (isEbpf) t.is(await flowsOfPorts(), 0)
      else t.true((await flowsOfPorts()) >= all.length)
      for (const socket of all) socket.resume().end()
      await eventually(t, flowsOfPorts, 0)
    },
  )

  test.serial('a verified connection lasts as long as its entry', async (t) => {
    await start()
    const setList = async (...entries: string[]) =>
      t.like(await engine.midonet('policy', 'set', 'sites', ...entries), { code: 0 })
    await setList(`${listed}:443`, `${other}:443`)
    const app = await container(withPolicy('net', { egress: '@sites' }))
    await lookUp(app.namespace, dnsProxyAddress, other)
    const [kept, kept6] = [await app.tls(listed), await app.tls(listed, address6)]
    const ended = await app.tls(other)
    await setList('first.example.org:443', `${other}:443`, `${listed}:443`)
    t.deepEqual(await Promise.all([kept, kept6, ended].map(siteOf)), [listed, listed, other])
    // The address stays open for the other entry.
    await setList(`${listed}:443`)
    await t.throwsAsync(siteOf(ended), reset)
    t.deepEqual(await Promise.all([kept, kept6].map(siteOf)), [listed, listed])
    await setList('first.example.org:443')
    for (const socket of [kept, kept6]) await t.throwsAsync(siteOf(socket), reset)
  })

  test.serial('the record has the names that were sent to a shared address', async (t) => {
    const egress = `*.example.com:443 ${other}:443`
    const app = await container(withPolicy('net', { egress }))
    await lookUp(app.namespace, dnsProxyAddress, other)
    const byWildcard = 'tcp 443 | allowed by egress entry "*.example.com:443"'
    t.is(await siteOf(await app.tls(sibling)), sibling)
    t.deepEqual(await allowedFlows(app.source), [`${sibling} (${address}) | ${byWildcard}`])
    const names = [listed, other, sibling, other, listed, other]
    const sockets = await Promise.all(names.map((name) => app.tls(name)))
    t.deepEqual(await Promise.all(sockets.map(siteOf)), names)
    t.deepEqual(await allowedFlows(app.source), [
      `${address} (not attributed to a name) | tcp 443 | allowed`,
      `${listed} (${address}) | ${byWildcard}`,
      `${other} (${address}) | tcp 443 | allowed by egress entry "${other}:443"`,
      `${sibling} (${address}) | ${byWildcard}`,
    ])
    const { flows, isCut } = await engine.ask<FlowList>(`/flows?from=${app.source}&to=${other}`)
    t.like({ flows, isCut }, { flows: [{ serverName: other, connections: 3 }], isCut: false })
    await app.tcp(address6)
    t.deepEqual(await reportLines(), [
      `allowed ${listed}:443 2 connections`,
      `allowed ${listed}:443 1 connection (no data; by lookup)`,
      `allowed ${other}:443 3 connections`,
      `allowed ${sibling}:443 2 connections`,
      'the record is complete',
    ])
  })

  test.serial('the record of an unchecked connection claims no server name', async (t) => {
    const app = await container(withPolicy('net', { egress: `${listed}:443/tcp ${other}:80` }))
    await lookUp(app.namespace, dnsProxyAddress, other)
    t.is(await siteOf(await app.tls(sibling)), sibling)
    t.deepEqual(await allowedFlows(app.source), [
      `${other} or ${listed} (${address}, by lookup) | tcp 443 | allowed by egress entry "${listed}:443/tcp"`,
    ])
    t.deepEqual(await reportLines(), [
      `allowed ${other}:443 1 connection (by lookup; same address as ${listed})`,
      'the record is complete',
    ])
  })

  test.serial('too many names under a wildcard are a gap of the record', async (t) => {
    const app = await container(withPolicy('net', { egress: '*.example.com:443' }))
    for (let n = 0; n < 300; n++) {
      const socket = await app.tcp(address)
      // The site responds with an alert.
      await once(socket.end(Buffer.from(hello(`n${n}.example.com`))).resume(), 'close')
    }
    t.regex(
      (await reportLines()).at(-1) ?? '',
      /the record is incomplete: .* more destinations or names/,
    )
    const { stdout } = await engine.midonet('flows', '--from', app.source)
    t.regex(stdout, /of app .* are missing: they had too many different TLS server names/)
  })

  test.serial('observe mode suggests the name that the client has sent', async (t) => {
    const app = await container('name=net,driver-opt=org.midonet.observe=true')
    await lookUp(app.namespace, dnsProxyAddress, other)
    ;(await app.tcp(address)).destroy()
    t.is(await siteOf(await app.tls(listed)), listed)
    await engine.docker('rm', '-f', 'app')
    const { services } = JSON.parse(
      (await engine.midonet('policy', 'suggest', 'net', '--json')).stdout,
    )
    t.deepEqual(services[0].egress, [`${listed}:443`, `${other}:443`])
  })
}

if (isLong && isEbpf) {
  test.serial(
    'the kernel checks and records new connections while the agent is down',
    async (t) => {
      const app = await container(withPolicy('net', { egress: '*.example.com:443' }))
      const hosts = [address, address6]
      for (const host of hosts) t.is(await siteOf(await app.tls(listed, host)), listed)
      const denials: Promise<unknown>[] = []
      await engine.stopAgent()
      try {
        for (const host of hosts) {
          denials.push(t.throwsAsync(secure(await app.tcp(host), other), reset))
          // The hello for the other site would arrive before these.
          t.is(await siteOf(await app.tls(sibling, host)), sibling)
          t.is(await siteOf(await secure(inPieces(await app.tcp(host)), sibling)), sibling)
        }
      } finally {
        await engine.startAgent()
      }
      await Promise.all(denials)
      t.false(sites.hellos.includes(other))
      const { flows } = await engine.ask<FlowList>(`/flows?from=${app.source}&to=${sibling}`)
      t.like(flows, [{ serverName: sibling, connections: 2, verdict: 'passed' }])
      t.true((await reportLines()).includes(`allowed ${sibling}:443 4 connections`))
    },
  )

  test.serial('a client cannot change a hello that it has sent without a copy', async (t) => {
    const app = await container(withPolicy('net', { egress: '*.example.com:443' }))
    const sent = recordedHellos.node
    const written = Buffer.from(sent)
    written.write('api.example.net', sent.indexOf(recordedName))
    const script = new URL('../../../../test/lab/programs/changed-pages.py', import.meta.url)
      .pathname
    const hellos = [sent, written].map((bytes) => bytes.toString('hex'))
    // The sites run in this process, so the hello waits in their socket until the client has ended.
    execFileSync('nsenter', [`--net=${app.namespace}`, 'python3', script, address, ...hellos])
    await eventually(t, () => sites.hellos.length, 1)
    t.deepEqual(sites.hellos, [recordedName])
  })

  test.serial('a container can have more than 4,096 checked connections', async (t) => {
    const app = await container(withPolicy('net', { egress: `${listed}:443 ${listed}:444/tls` }))
    // An echo server saves the time of the handshakes.
    const server = createServer((socket) => {
      opened.push(socket.on('error', () => socket.destroy()).pipe(socket))
    })
    t.teardown(() => void server.close())
    const fd = bindSocket(await engine.namespaceOf('outside'), 'tcp', address, 444)
    await once(server.listen({ fd }), 'listening')
    const echo = (socket: Socket, bytes: Buffer) => {
      socket.write(bytes)
      return once(socket, 'data', { signal: AbortSignal.timeout(30_000) })
    }
    const sockets: Socket[] = []
    while (sockets.length < 4_200) {
      const batch = await Promise.all(Array.from({ length: 50 }, () => app.tcp(address, 444)))
      await Promise.all(batch.map((socket) => echo(socket, Buffer.from(hello(listed)))))
      sockets.push(...batch)
    }
    for (const socket of sockets) await echo(socket, Buffer.from('more'))
    t.is(await siteOf(await app.tls(listed)), listed)
    t.true((await reportLines()).includes(`allowed ${listed}:444 4200 connections`))
  })
}
