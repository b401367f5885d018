/**
 * The cost of the check of the server name. The servers are outside the machine: tls-load.ts for new connections, and
 * nginx for a download. Another nginx runs on the host with an allow list, and its client is on Docker's bridge.
 */
import { mkdirSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { recordedName } from '../isolation/recorded-hellos.ts'
import { lookUp, MockUpstream, setResolvers } from '../lab/dns-upstream.ts'
import { Engine, outsideAddress } from '../lab/engine.ts'
import { waitFor } from '../wait.ts'
import { client, compare, type Measure, oneCpu, type Pair, row } from './docker.ts'
import type { Row } from './row.ts'

const site = recordedName
const [address, downloadAddress] = ['44.1.0.1', '44.1.0.2']
const proxyAddress = '10.3.0.1'
/** The connections of one round. */
const count = 2_000
const load = new URL('tls-load.js', import.meta.url).pathname
const largeBytes = 1 << 29
const dir = join(tmpdir(), `midonet-bench-tls-${process.pid}`)
const certificate = join(dir, 'certificate')

/** Measures the rows of `tls`. */
export async function benchTls(): Promise<Row[]> {
  const engine = await Engine.start([], {}, (engine) => setResolvers(engine, outsideAddress))
  const upstream = new MockUpstream({ [site]: [address, downloadAddress] })
  mkdirSync(dir)
  try {
    await upstream.listen(outsideAddress, 53, await engine.namespaceOf('outside'))
    for (const added of [address, downloadAddress])
      await engine.outside('ip', 'address', 'add', added, 'dev', 'lo')
    const create = ['network', 'create', '--driver']
    await engine.mustDocker(...create, 'midonet', '--subnet', '10.1.0.0/24', 'net')
    await engine.mustDocker(...create, 'bridge', '--subnet', '10.3.0.0/24', 'plain')
    await startServers(engine)
    const checked = await start(engine, 'checked', 'net', `${site}:443`)
    const unchecked = await start(engine, 'unchecked', 'net', `${site}:443/tcp`)
    const beside = await start(engine, 'beside', 'net', `${site}:443/tcp other.example.net:443`)
    const open = await start(engine, 'open', 'net')
    const proxied = { ...(await start(engine, 'proxied', 'plain')), address: proxyAddress }
    await waitFor('the proxy', () => connect(engine, proxied, 1).catch(String), /^\d/)
    await waitFor('nginx', () => curl(engine, open, '/').catch(String), /^200 /)
    const measure: Measure = async (pair) => Number(await connect(engine, pair, count))
    const rates = await compare(measure, [checked, unchecked, beside, proxied])
    const upcalls = await countUpcalls(engine, checked)
    const speeds = await compare(download(engine), [checked, open])
    return [
      {
        name: 'conn-tls-upcalls',
        unit: 'of 10000',
        ours: upcalls,
        peer: null,
        goal: 10,
        better: 'lower',
      },
      row('conn-tls', '1/s', rates, checked, unchecked, 0.85),
      row('conn-tls-nginx', '1/s', rates, checked, proxied, 1.6),
      row('conn-tls-beside', '1/s', rates, beside, unchecked, 0.95),
      row('tls-stream', 'Gbit/s', speeds, checked, open, 0.95),
    ]
  } finally {
    upstream.close()
    await engine.close()
    rmSync(dir, { recursive: true })
  }
}

async function start(engine: Engine, name: string, network: string, egress = ''): Promise<Pair> {
  if (egress === '') await engine.sleeper(name, network)
  else {
    const attachment = `name=${network},driver-opt=org.midonet.egress=${egress}`
    await engine.sleeper(name, attachment, '--dns', dnsProxyAddress)
    await lookUp(await engine.namespaceOf(name), dnsProxyAddress, site)
  }
  return { name, client: Number(await engine.pidOf(name)), server: 0, address }
}

async function startServers(engine: Engine): Promise<void> {
  const key = join(dir, 'key')
  const large = join(dir, 'large')
  await engine.run(
    ...['openssl', 'req', '-x509', '-subj', `/CN=${site}`, '-nodes', '-newkey', 'ec'],
    ...['-pkeyopt', 'ec_paramgen_curve:P-256', '-keyout', key, '-out', certificate],
  )
  writeFileSync(large, '')
  truncateSync(large, largeBytes)
  const nginx = `daemon off; master_process off; pid ${dir}/nginx.pid; events {}
http {
  access_log off;
  server {
    listen ${downloadAddress}:443 ssl; root ${dir}; keepalive_timeout 0; location = / { return 200 ok; }
    ssl_protocols TLSv1.3; ssl_session_tickets off; ssl_certificate ${certificate}; ssl_certificate_key ${key};
  }
}`
  const proxy = `load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off; master_process off; pid ${dir}/proxy.pid; events {}
stream {
  map $ssl_preread_server_name $target { ${site} ${address}:443; }
  server { listen ${proxyAddress}:443; ssl_preread on; proxy_pass $target; }
}`
  writeFileSync(join(dir, 'nginx.conf'), nginx)
  writeFileSync(join(dir, 'proxy.conf'), proxy)
  // The clients share the host's address, so one would get the port of another's closed connection, and wait.
  await engine.outside('sysctl', '-qw', 'net.ipv4.tcp_max_tw_buckets=0')
  const outside = ['ip', 'netns', 'exec', 'outside'] as const
  // All share one CPU, because the time to wake another would hide the cost of a connection.
  engine.spawn(...outside, ...oneCpu, process.execPath, load, 'answer', address, '443')
  engine.spawn(...outside, 'nginx', '-e', 'stderr', '-c', join(dir, 'nginx.conf'))
  engine.spawn(...oneCpu, 'nginx', '-e', 'stderr', '-c', join(dir, 'proxy.conf'))
}

/** Opens some connections, and returns their rate. */
function connect(engine: Engine, pair: Pair, connections: number): Promise<string> {
  const words = [load, 'ask', pair.address, '443', String(connections)]
  return client(engine, pair, ...oneCpu, process.execPath, ...words)
}

async function countUpcalls(engine: Engine, pair: Pair): Promise<number> {
  const upcalls = async () => Number(/upcalls:(\d+)/.exec(await engine.dpctl('show'))?.[1])
  const before = await upcalls()
  await connect(engine, pair, 10_000)
  return (await upcalls()) - before
}

/** Returns the status of the response, and its speed in bytes per second. */
function curl(engine: Engine, pair: Pair, path: string): Promise<string> {
  return client(
    engine,
    pair,
    ...['curl', '--silent', '--show-error', '--fail', '--proxy', ''],
    ...['--resolve', `${site}:443:${downloadAddress}`, '--cacert', certificate, '--capath', dir],
    ...['--output', '/dev/null', '--write-out', '%{http_code} %{speed_download}\n'],
    `https://${site}${path}`,
  )
}

function download(engine: Engine): Measure {
  return async (pair) => (Number((await curl(engine, pair, '/large')).split(' ')[1]) * 8) / 1e9
}
