/** The check of TLS server names by plain entries: in each kind of list, and across the upgrade from the latest release. */
import { once } from 'node:events'
import { Socket } from 'node:net'
import { connect, type TLSSocket } from 'node:tls'
import test, { type ExecutionContext } from 'ava'
import { latestRelease } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { lookUp, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { bindSocket, Sockets } from '../../lab/traffic/sockets.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'
import { eventually } from '../../wait.ts'

const [listed, other, shared] = ['api.example.com', 'tracker.example.net', '44.1.0.1']
const prepare = (engine: Engine) => setResolvers(engine, outsideAddress)

/** Serves both sites on one address, on port 443 and the ports beside it. */
async function serve(t: ExecutionContext, engine: Engine): Promise<void> {
  const [sites, upstream] = [
    new TlsSites([listed, other]),
    new MockUpstream({ [listed]: [shared] }),
  ]
  t.teardown(() => {
    sites.close()
    upstream.close()
  })
  const outside = await engine.namespaceOf('outside')
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  await upstream.listen(outsideAddress, 53, outside)
  for (const port of [442, 443, 444]) await sites.listen(outside, shared, port)
}

function run(engine: Engine, name: string, egress: string, on = 'net'): Promise<unknown> {
  return engine.sleeper(name, on, ...proxyDns, '--label', `org.midonet.egress=${egress}`)
}

async function policy(engine: Engine, ...words: string[]): Promise<string> {
  const { stdout, stderr } = await engine.midonet('policy', ...words)
  return stdout + stderr
}

/** Returns a connection to the address of the listed name, or undefined if it is refused or reset. */
async function open(engine: Engine, name: string, servername: string, port = 443) {
  const namespace = await engine.namespaceOf(name)
  await lookUp(namespace, '127.0.0.11', listed)
  // Node.js would assume that the socket is connected and start reading.
  const options = { fd: bindSocket(namespace, 'tcp', '0.0.0.0', 0), manualStart: true }
  const socket = new Socket(options).on('error', () => {}).connect({ host: shared, port })
  const signal = AbortSignal.timeout(10_000)
  try {
    await once(socket, 'connect', { signal })
    const secure = connect({ socket, servername, rejectUnauthorized: false }).on('error', () => {})
    await once(secure, 'secureConnect', { signal })
    return secure
  } catch (error) {
    socket.destroy()
    if (signal.aborted) throw error
    return undefined
  }
}

async function reaches(...target: Parameters<typeof open>): Promise<boolean> {
  return (await open(...target))?.destroy() !== undefined
}

/** Returns the sites that a container reaches on port 443. */
async function sitesOf(engine: Engine, name: string): Promise<readonly string[]> {
  const reached: string[] = []
  for (const site of [listed, other]) if (await reaches(engine, name, site)) reached.push(site)
  return reached
}

async function responds(socket: TLSSocket | undefined): Promise<boolean> {
  if (socket?.writable !== true) return false
  socket.write('GET / HTTP/1.1\r\nHost: site\r\n\r\n')
  return once(socket, 'data', { signal: AbortSignal.timeout(10_000) }).then(
    ([response]) => String(response).includes('Page of'),
    () => false,
  )
}

async function startEngine(t: ExecutionContext): Promise<Engine> {
  const engine = await Engine.start([], {}, prepare)
  t.teardown(() => engine.close())
  await serve(t, engine)
  for (const name of ['net', 'second'])
    await engine.mustDocker('network', 'create', '-d', 'midonet', name)
  return engine
}

test.serial('a plain entry checks the name on port 443, and on no other port', async (t) => {
  const engine = await startEngine(t)
  await policy(engine, 'set', 'job', 'none')
  await run(engine, 'app', '@job')
  const many = Array.from({ length: 300 }, (_, at) => `n${at}.example.org:443`)
  for (const padding of [[], many])
    for (const [entry, ports, portsOfOther] of [
      [`${listed}:443`, '443', ''],
      ['*.example.com:443', '443', ''],
      [listed, '442 443 444', '442 444'],
      [`${listed}:442-444`, '442 443 444', '442 444'],
      [`${listed}:443-444`, '443 444', '444'],
      [`${listed}:442-443/tls`, '442 443', ''],
      [`${listed}:443/tcp`, '443', '443'],
      ['*.example.com/tcp', '442 443 444', '442 443 444'],
    ] as const) {
      await policy(engine, 'set', 'job', ...padding, entry)
      const reached = async (site: string) => {
        const all = [442, 443, 444].map(async (port) =>
          (await reaches(engine, 'app', site, port)) ? port : [],
        )
        return (await Promise.all(all)).flat().join(' ')
      }
      const what = `${entry} among ${padding.length}`
      t.deepEqual([await reached(listed), await reached(other)], [ports, portsOfOther], what)
    }

  await policy(engine, 'set', 'job', listed, 'db.example.com:443')
  t.regex(await policy(engine, 'show', 'app'), /api.example.com .*by TLS server name on port 443/)
  const trace = async (port: number) =>
    (await engine.midonet('trace', '--verbose', 'app', `${listed}:${port}`)).stdout
  t.regex(await trace(443), /if the TLS server name matches/)
  t.notRegex(await trace(444), /if the TLS server name matches/)

  await engine.sleeper('db', 'net', '--network-alias', 'db.example.com')
  const [server, client] = [
    new Sockets(await engine.namespaceOf('db')),
    new Sockets(await engine.namespaceOf('app')),
  ]
  t.teardown(() => {
    for (const sockets of [server, client]) sockets.close()
  })
  await server.serve(443)
  const talk = await client.connect(await engine.address('db', 'net'), 443)
  t.true(await talk.echoes(), 'an alias needs no TLS')

  // Docker chooses the network with the default route, so each list is tried in both places.
  for (const [first, second] of [
    ['net', 'second'],
    ['second', 'net'],
  ] as const) {
    await engine.sleeper(`on-${first}`, withPolicy(first, { egress: listed }), ...proxyDns)
    const option = ['--driver-opt', 'org.midonet.egress=db:5432']
    await engine.mustDocker('network', 'connect', ...option, second, `on-${first}`)
    t.deepEqual(await sitesOf(engine, `on-${first}`), [listed], first)
  }
})

test.serial('a connection without a server name is a problem until /tcp allows it', async (t) => {
  const engine = await startEngine(t)
  const problems = async () => (await engine.status()).problems
  await policy(engine, 'set', 'job', '*.example.com:443')
  await run(engine, 'app', '@job')
  t.deepEqual(await sitesOf(engine, 'app'), [listed])
  const denied = async () => (await engine.midonet('flows', '--denied')).stdout
  await eventually(t, denied, /tracker.example.net/)
  t.deepEqual(await problems(), [], 'another name is an ordinary denial')

  for (const [name, send] of [
    ['app', () => reaches(engine, 'app', '')],
    ['http', () => engine.exec('http', 'timeout', '5', 'wget', '-qO-', `http://${listed}:443/`)],
  ] as const) {
    if (name !== 'app') await run(engine, name, '@job')
    await send()
    const message = new RegExp(`container ${name}: .*"\\*.example.com:443".* ${listed}:443/tcp`)
    await eventually(t, async () => (await problems()).join('\n'), message)
  }
  await policy(engine, 'add', 'job', `${listed}:443/tcp`)
  await eventually(t, problems, [])
  t.deepEqual(await sitesOf(engine, 'app'), [listed, other])
})

test.serial('the upgrade resets no connection, and the next start brings the check', async (t) => {
  const programOf = () => releasedProgram(latestRelease)
  const cluster = (await DockerCluster.open(2, { prepare, programOf })).closeAfter(t)
  const [first, last] = [cluster.engine(0), cluster.engine(1)]
  const restart = async (engine: Engine) => {
    await engine.stopAgent()
    await engine.startAgent()
  }
  const codes = async (index: number) => [...new Set(await cluster.codes(index))]
  await serve(t, first)
  for (const index of [0, 1]) await cluster.network(index, 'net', '10.7.0.0/24')
  await cluster.network(0, 'second', '10.8.0.0/24')
  await policy(first, 'set', 'job', `${listed}:443`)
  const plain = `${listed}:443`
  const lists = { plain, tcp: `${plain}/tcp`, tls: `${plain}/tls`, stored: '@job' }
  const connections = new Map<string, TLSSocket | undefined>()
  t.teardown(() => {
    for (const socket of connections.values()) socket?.destroy()
  })
  const runAll = async (when: string) => {
    for (const [kind, egress] of Object.entries(lists)) {
      await run(first, `${kind}-${when}`, egress)
      const site = kind === 'tls' ? listed : other
      connections.set(`${kind}-${when}`, await open(first, `${kind}-${when}`, site))
    }
  }
  const assertOpen = async (when: string) => {
    for (const [name, socket] of connections) t.true(await responds(socket), `${name} ${when}`)
  }
  await runAll('before')

  await restart(first)
  await runAll('beside')
  await assertOpen('beside the release')
  await eventually(t, () => codes(0), ['server-name-unchecked'])
  t.regex(await policy(first, 'add', 'job', `${other}:443/tcp`), /0\.3\.0 on host h1 cannot read/)
  const job = await first.midonet('run', '--allow', lists.tcp, '--', 'midonet-test', 'true')
  t.is(job.code, 0, job.stderr)
  for (const engine of [first, last])
    await policy(engine, 'add', 'job', `n${engine.pid}.example.com`)
  await assertOpen('after each version has changed the list')
  t.deepEqual(await codes(1), [], 'the release reads all objects')

  await restart(last)
  await eventually(t, () => codes(0), ['policy-after-upgrade'])
  await restart(first)
  await policy(last, 'add', 'job', `${other}:443/tcp`)
  for (const name of connections.keys())
    await first.mustDocker('network', 'connect', 'second', name)
  await assertOpen('after the upgrade')
  for (const name of connections.keys()) {
    const before = name.startsWith('tls') ? [listed] : [listed, other]
    t.deepEqual(await sitesOf(first, name), before, name)
    await first.mustDocker('restart', '-t', '0', name)
    t.deepEqual(
      await sitesOf(first, name),
      name.startsWith('tcp') ? [listed, other] : [listed],
      name,
    )
  }
  for (const index of [0, 1]) await eventually(t, () => codes(index), [])
})
