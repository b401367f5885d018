/**
 * Real client programs behind an egress list with `/tls`. Two sites share one address of each family. The programs
 * are those of this machine, and run with the network namespace and the resolv.conf of a container.
 */
import test, { type ExecutionContext } from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import { MockUpstream } from '../../lab/dns-upstream.ts'
import { useUpstream } from '../../lab/docker/daemon-dns.ts'
import { Engine } from '../../lab/engine.ts'
import { duringJob, printedOptions } from '../../lab/round-trip/job.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'
import { type Program, path, programs, publishSamples } from './programs.ts'

const [listed, unlisted] = ['listed.example.test', 'unlisted.other.test']
/** The sites listen on this port too, so only the list can refuse a connection to it. */
const deniedPort = 8443
/** The time after which a program counts as hanging. */
const hangS = 60
const [hostAddress6, outsideAddress6] = ['2001:db8::1', '2001:db8::2']
/** The sites are beyond the host's link, because a wildcard opens no address on it. */
const addresses = ['198.51.100.7', '2001:db8:ffff::7'] as const
const upstream = new MockUpstream({ [listed]: addresses, [unlisted]: addresses })
const containers = {
  exact: { network: 'four', egress: `${listed}:443` },
  wildcard: { network: 'four', egress: '*.example.test:443' },
  dual: { network: 'six', egress: `${listed}:443/tls` },
} as const
type Container = keyof typeof containers
let engine: Engine
let sites: TlsSites

const start = fixture(async () => {
  sites = new TlsSites([listed, unlisted])
  publishSamples(sites, `https://${listed}`)
  engine = await Engine.start([], {}, (engine) => useUpstream(engine, upstream))
  await engine.sh(`ip address add ${hostAddress6}/64 dev eth0 nodad
    ip -n outside address add ${outsideAddress6}/64 dev eth0 nodad
    ip -6 route add default via ${outsideAddress6}
    for one in ${addresses.join(' ')}; do ip -n outside address add $one dev lo; done`)
  const outside = await engine.namespaceOf('outside')
  for (const address of addresses)
    for (const port of [443, deniedPort]) await sites.listen(outside, address, port)
  const create = ['network', 'create', '-d', 'midonet']
  await engine.mustDocker(...create, 'four')
  await engine.mustDocker(...create, '--ipv6', '--subnet', 'fd00:6::/64', 'six')
  for (const [name, { network, egress }] of Object.entries(containers))
    await engine.sleeper(
      name,
      `name=${network},driver-opt=org.midonet.egress=${egress}`,
      '--dns',
      dnsProxyAddress,
    )
})

test.afterEach.always((t) => {
  if (!t.passed) t.log(engine.log('node'))
})

test.after.always(async () => {
  upstream.close()
  sites?.close()
  await engine?.close()
})

/** Runs a program, and returns its output. With `pinned`, the program takes that address for the name. */
async function run(program: Program, container: string, host: string, pinned?: string) {
  const { ResolvConfPath } = await engine.askDocker<{ ResolvConfPath: string }>(
    `/containers/${container}/json`,
  )
  const options = pinned && program.pin?.(host, pinned)
  const variables = Object.entries({
    PATH: path,
    URL: `https://${host}`,
    CA: sites.caFile,
    KEYS: sites.keyDigests.join(),
    OPTIONS: options ?? '',
    HOSTS: pinned && !options ? `${pinned} ${host}` : '',
  }).map((pair) => pair.join('='))
  const script = `export HOME=$(mktemp -d /run/client.XXXXXX)
    printf '127.0.0.1 localhost %s\\n%s\\n' "$(hostname)" "$HOSTS" >$HOME.hosts
    mount --bind $HOME.hosts /etc/hosts && mount --bind ${ResolvConfPath} /etc/resolv.conf && cd || exit
    ${program.script}`
  const enter = ['-t', await engine.pidOf(container), '-n', 'unshare', '-m']
  const command = ['env', '-i', ...variables, 'timeout', String(hangS), 'sh', '-c', script]
  const { code, stdout, stderr } = await engine.run('nsenter', ...enter, ...command)
  return `${stdout}${stderr}exit status ${code}`
}

/** Downloads from the listed site, which also opens the shared address, and then empties the logs. */
async function download(t: ExecutionContext, program: Program, container: Container, at: string) {
  await start()
  sites.forget()
  t.regex(await run(program, container, listed), program.served)
  const seen = sites.requests.map(({ site, address, port }) => `${site} ${address} ${port}`)
  t.deepEqual([...new Set(seen)], [`${listed} ${at} 443`])
  sites.forget()
}

const cases: readonly (readonly [keyof typeof programs, Container])[] = [
  ['curl', 'exact'],
  ['curl', 'wildcard'],
  ['curl over IPv6', 'dual'],
  ['git', 'exact'],
  ['apt', 'wildcard'],
  ['npm', 'exact'],
  ['pip', 'exact'],
  ['Chromium', 'wildcard'],
]

for (const [name, container] of cases) {
  const program: Program = programs[name]
  const shared = addresses[container === 'dual' ? 1 : 0]
  const title = `${name} behind ${containers[container].egress}`

  test.serial(`${title}: the listed site works, and the other name is unknown`, async (t) => {
    await download(t, program, container, shared)
    t.regex(await run(program, container, unlisted), program.unresolved)
    t.false(upstream.names.includes(unlisted))
    t.deepEqual(sites.hellos, [])
  })

  test.serial(`${title}: the other site on the shared address is reset`, async (t) => {
    await download(t, program, container, shared)
    const output = await run(program, container, unlisted, shared)
    t.deepEqual(sites.requests, [])
    t.deepEqual(sites.hellos, [])
    t.regex(output, program.reset)
  })

  test.serial(`${title}: another port of the listed site is refused`, async (t) => {
    await start()
    sites.forget()
    t.regex(await run(program, container, `${listed}:${deniedPort}`), program.refused)
    t.deepEqual(sites.hellos, [])
  })
}

for (const name of ['apt', 'npm', 'pip', 'git'] as const)
  test.serial(`round trip: ${name} has no denial under the list of its observed job`, async (t) => {
    await start()
    const program: Program = programs[name]
    const runJob = (job: string, options: string) =>
      duringJob(engine, job, options, async () => {
        t.regex(await run(program, job, listed), program.served)
      })
    const options = printedOptions((await runJob(`observed-${name}`, '--observe')).summary)
    t.true(options.includes(`${listed}:443`) && !/\*|443\//.test(options), options)
    const { code, summary } = await runJob(`enforced-${name}`, `--fail-on-denied ${options}`)
    t.is(code, 0, summary)
  })
