/**
 * The cost of entries with `/tls`. The clients make full TLS 1.3 handshakes with nginx outside the machine. Squid runs on
 * the host with an allow list, and its client is on Docker's bridge.
 */
import { mkdirSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { lookUp, MockUpstream, setResolvers } from '../lab/dns-upstream.ts'
import { Engine, outsideAddress } from '../lab/engine.ts'
import { waitFor } from '../wait.ts'
import { client, compare, type Measure, type Pair, row } from './docker.ts'
import type { Row } from './row.ts'

const site = 'api.example.com'
const address = '44.1.0.1'
const squid = '10.3.0.1:3128'
const largeBytes = 1 << 29
const dir = join(tmpdir(), `midonet-bench-tls-${process.pid}`)
const certificate = join(dir, 'certificate')

/** Measures the rows of `tls`. */
export async function benchTls(): Promise<Row[]> {
  const engine = await Engine.start([], {}, (engine) => setResolvers(engine, outsideAddress))
  const upstream = new MockUpstream({ [site]: [address] })
  mkdirSync(dir)
  try {
    await upstream.listen(outsideAddress, 53, await engine.namespaceOf('outside'))
    await engine.outside('ip', 'address', 'add', `${address}/32`, 'dev', 'lo')
    const create = ['network', 'create', '--driver']
    await engine.mustDocker(...create, 'midonet', '--subnet', '10.1.0.0/24', 'net')
    await engine.mustDocker(...create, 'bridge', '--subnet', '10.3.0.0/24', 'plain')
    await startServers(engine)
    const checked = await start(engine, 'checked', 'net', `${site}:443/tls`)
    const unchecked = await start(engine, 'unchecked', 'net', `${site}:443`)
    const open = await start(engine, 'open', 'net')
    const proxied = await start(engine, 'squid', 'plain')
    await waitFor('Squid and nginx', () => curl(engine, proxied, '/').catch(String), /^200 /)
    const rates = await compare(newConnections(engine), [checked, unchecked, proxied])
    const speeds = await compare(download(engine), [checked, open])
    return [
      row('conn-tls', '1/s', rates, checked, unchecked, 0.6),
      row('conn-tls-squid', '1/s', rates, checked, proxied, 1),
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
    listen ${address}:443 ssl; root ${dir}; keepalive_timeout 0; location = / { return 200 ok; }
    ssl_protocols TLSv1.3; ssl_session_tickets off; ssl_certificate ${certificate}; ssl_certificate_key ${key};
  }
}`
  const proxy = `http_port ${squid}
acl listed dstdomain -n ${site}
acl https port 443
http_access allow CONNECT listed https
http_access deny all
access_log none
cache_log /dev/null
pid_filename none
pinger_enable off
visible_hostname proxy
dns_nameservers ${outsideAddress}
`
  writeFileSync(join(dir, 'nginx.conf'), nginx)
  writeFileSync(join(dir, 'squid.conf'), proxy)
  const outside = ['ip', 'netns', 'exec', 'outside'] as const
  engine.spawn(...outside, 'nginx', '-e', 'stderr', '-c', join(dir, 'nginx.conf'))
  engine.spawn('squid', '-N', '-f', join(dir, 'squid.conf'))
}

/** Returns the status of the response, and its speed in bytes per second. */
function curl(engine: Engine, pair: Pair, path: string): Promise<string> {
  const route = pair.name === 'squid' ? ['--proxy', squid] : ['--resolve', `${site}:443:${address}`]
  return client(
    engine,
    pair,
    ...['curl', '--silent', '--show-error', '--fail', '--noproxy', '', ...route],
    ...['--cacert', certificate, '--capath', dir],
    ...(pair.name === 'squid' ? [] : ['--proxy', '']),
    ...['--output', '/dev/null', '--write-out', '%{http_code} %{speed_download}\n'],
    `https://${site}${path}`,
  )
}

function newConnections(engine: Engine): Measure {
  const program = new URL('tls-load.js', import.meta.url).pathname
  return async (pair) => {
    const words = [program, certificate, site, address, ...(pair.name === 'squid' ? [squid] : [])]
    return Number(await client(engine, pair, process.execPath, ...words))
  }
}

function download(engine: Engine): Measure {
  return async (pair) => (Number((await curl(engine, pair, '/large')).split(' ')[1]) * 8) / 1e9
}
