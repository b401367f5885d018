/** Two Docker Engines that attach to a network by name. */
import test, { type ExecutionContext } from 'ava'
import { downloaded } from '../../downloads/catalog.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { type Engine, image, type Result } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

let cluster: DockerCluster
let engines: readonly Engine[] = []
let [one, two] = [] as unknown as readonly [Engine, Engine]

test.before(async () => {
  cluster = await DockerCluster.open(2)
  engines = cluster.engines
  ;[one, two] = engines as readonly [Engine, Engine]
})

test.after.always(() => cluster?.close())

const words = (line: string) => line.split(' ')
const midonet = (on: Engine, line: string) => on.midonet('network', ...words(line))
const create = (on: Engine, line: string) =>
  on.docker(...words(`network create -d midonet ${line}`))
const byName = (name: string) => `--ipam-driver midonet --ipam-opt org.midonet.network=${name}`
const onBoth = <T>(work: (engine: Engine) => Promise<T>) => Promise.all(engines.map(work))

function passes(t: ExecutionContext, ...results: readonly Result[]): void {
  for (const { code, stderr } of results) t.is(code, 0, stderr)
}

function fails(t: ExecutionContext, { code, stderr }: Result, message: RegExp): void {
  t.not(code, 0)
  t.regex(stderr, message)
}

/** Checks that a container on each host has its own address, which Docker shows, and that they reach each other. */
async function checkSpans(t: ExecutionContext, containers: readonly string[], network: string) {
  const addresses = []
  for (const [at, engine] of engines.entries()) {
    const container = containers[at] ?? ''
    const address = await engine.address(container, network)
    const { stdout } = await engine.exec(container, ...words('ip address show eth0'))
    t.true(stdout.includes(`inet ${address}/`), stdout)
    addresses.push(address)
  }
  const [first = '', second = ''] = addresses
  t.not(first, second)
  await waitFor('the other host', () => one.reaches(containers[0] ?? '', second, 1), true)
}

async function run(t: ExecutionContext, network: string): Promise<void> {
  await onBoth((engine) => engine.sleeper(network, network))
  await checkSpans(t, [network, network], network)
}

test.serial(
  'the same Docker command on both hosts at once gives one dual-stack network',
  async (t) => {
    passes(t, ...(await onBoth((engine) => create(engine, `--ipv6 ${byName('shop')} shop`))))
    await run(t, 'shop')
    t.true(await one.reaches('shop', await two.address6('shop', 'shop')))
    t.deepEqual(await one.objects('poolClaim'), [])
  },
)

test.serial('a host that attaches inherits the subnets and options', async (t) => {
  const options = '-o org.midonet.mtu=1300 -o org.midonet.ingress=any/icmp -o org.midonet.router=r'
  const line = `create back --internal --subnet 10.9.0.0/24 --subnet fd00:9::/64 ${options}`
  const subnets = 'network back (10.9.0.0/24, fd00:9::/64)'
  t.is((await midonet(one, line)).stdout.trim(), `Created ${subnets}`)
  t.is((await midonet(one, line)).stdout.trim(), `Already attached to ${subnets}`)
  fails(
    t,
    await midonet(one, 'create back --subnet 10.8.0.0/24'),
    /already has a different network/,
  )
  fails(t, await midonet(two, 'attach bakc'), /no network named bakc; create it with/)
  fails(t, await create(two, `${byName('back')} back`), /specify --ipv6 --subnet 10.9.0.0\/24 /)
  fails(t, await create(two, `--ipv6 ${byName('back')} back`), /is internal; add --internal/)
  fails(t, await create(two, '-o org.midonet.network=back back'), /add --ipam-driver midonet/)
  fails(
    t,
    await create(two, '--ipam-driver midonet --ipam-opt network=back back'),
    /org.midonet.net/,
  )
  fails(
    t,
    await midonet(two, 'attach back -o org.midonet.mtu=1400'),
    /^midonet: network back has org/,
  )
  t.is((await midonet(two, 'attach back')).stdout.trim(), `Attached to ${subnets}`)
  fails(t, await create(two, `${byName('back')} again`), /is already on this host/)
  await run(t, 'back')
  t.regex((await two.exec('back', ...words('ip link show eth0'))).stdout, /mtu 1300/)
  t.is((await two.mustDocker(...words('network inspect -f {{.Internal}} back'))).trim(), 'true')
  const endpoints = await two.objects('endpoint')
  t.is(endpoints.filter(({ policy }) => policy !== undefined).length, 2)
})

test.serial(
  'all hosts allocate from one range, and skip the addresses of a load balancer',
  async (t) => {
    const ranged = (line: string) => `create ranged --subnet 10.16.0.0/24 --ip-range ${line}`
    fails(t, await midonet(one, 'create ranged --ip-range 10.16.0.128/25'), /needs a subnet; add/)
    fails(t, await midonet(one, ranged('10.16.0.128')), /is not a valid range; use/)
    fails(t, await midonet(one, ranged('10.16.0.130/25')), /has host bits; use 10.16.0.128\/25/)
    fails(t, await midonet(one, ranged('10.5.0.0/25')), /is not within 10.16.0.0\/24; choose/)
    fails(t, await midonet(one, ranged('10.16.0.0/25 --ip-range 10.16.0.128/25')), /second range/)
    passes(t, await midonet(one, `${ranged('10.16.0.128/25')} -o org.midonet.router=ranged`))
    passes(t, await midonet(one, ranged('10.16.0.128/25')))
    for (const engine of engines)
      fails(
        t,
        await midonet(engine, ranged('10.16.0.0/25')),
        /allocates from 10.16.0.128\/25; omit/,
      )
    passes(t, await midonet(two, 'attach ranged'))
    passes(t, await midonet(two, 'create ranged --ip-range 10.16.0.128/25'))
    const router = (await one.objects('router')).find(({ name }) => name === 'ranged')?.id
    const common = { pool: 'web', port: 80, adminUp: true }
    const vip = { loadBalancer: 'lb', protocol: 'tcp', persistence: 'none', name: 'http' }
    await one.put(
      ['loadBalancer', { id: 'lb', router, adminUp: true }],
      ['balancerPool', { id: 'web', loadBalancer: 'lb', adminUp: true }],
      ['vip', { ...common, ...vip, id: 'v', address: '10.16.0.128' }],
      ['poolMember', { ...common, id: 'm', weight: 1, address: '10.16.0.129' }],
    )
    t.is(await cluster.container(1, 'ranged', 'ranged'), '10.16.0.130')
    t.is(await cluster.container(0, 'ranged', 'ranged'), '10.16.0.131')
    t.regex((await two.exec('ranged', 'ip', 'route')).stdout, /^default via 10.16.0.1 /)
    for (const address of ['10.16.0.129', '10.16.0.9'])
      t.is(await cluster.container(1, `at${address}`, 'ranged', '--ip', address), address)
    const refused = await two.docker(
      ...words(`run --network ranged --ip 10.16.0.128 ${image} true`),
    )
    fails(t, refused, /address 10.16.0.128 belongs to VIP http; choose another address/)
  },
)

test.serial('a network lasts while any host has it, and each host can attach again', async (t) => {
  passes(t, ...(await onBoth((engine) => midonet(engine, 'create turn'))))
  for (const engine of [two, one, two]) {
    await engine.mustDocker('network', 'rm', 'turn')
    passes(t, await create(engine, `${byName('turn')} turn`))
  }
  await run(t, 'turn')
  await onBoth((engine) => engine.mustDocker('rm', '-f', 'turn'))
  const pools = (await one.objects('pool')).length
  await onBoth((engine) => engine.mustDocker('network', 'rm', 'turn'))
  await eventually(t, async () => (await one.objects('pool')).length, pools - 1)
  t.false((await one.objects('bridge')).some(({ name }) => name === 'turn'))
})

test.serial(
  "a network without the option is attachable unless it has Docker's IPAM driver",
  async (t) => {
    const released = '--subnet 10.6.0.0/24 -o org.midonet.bridge=lan -o org.midonet.router=site'
    passes(
      t,
      await create(one, `--ipam-driver midonet ${released} old`),
      await create(one, '--ipam-driver midonet private'),
      await create(one, '--subnet 10.5.0.0/24 builtin'),
    )
    const names = async () => (await two.objects('dockerName')).flatMap((name) => name.names)
    await eventually(t, names, (all) => ['old', 'private', 'builtin'].every((n) => all.includes(n)))
    for (const network of ['old', 'private']) {
      passes(t, await midonet(two, `attach ${network}`))
      await run(t, network)
    }
    const refusal = /builtin on host .* cannot span hosts: it uses Docker's IPAM driver/
    fails(t, await midonet(two, 'attach builtin'), refusal)
    const compose = '--ipam-driver midonet --subnet 10.5.0.0/24 -o org.midonet.network=builtin'
    fails(t, await create(two, `${compose} builtin`), refusal)
  },
)

test.serial('a subnet that overlaps a route of the attaching host is rejected', async (t) => {
  passes(t, await midonet(one, 'create clash --subnet 10.4.0.0/24'))
  passes(t, await two.docker(...words('network create --subnet 10.4.0.0/24 bridged')))
  fails(t, await create(two, `${byName('clash')} clash`), /subnet 10.4.0.0\/24 .*overlaps/)
  fails(t, await midonet(two, 'attach clash'), /subnet 10.4.0.0\/24 overlaps/)
  t.deepEqual(await two.objects('poolClaim'), [])
})

const composes = {
  1: () => '/usr/bin/docker-compose',
  2: () => `${downloaded('docker-sid')}/usr/libexec/docker/cli-plugins/docker-compose`,
  5: () => `${downloaded('conda-compose')}/bin/docker-compose`,
}

for (const [version, program] of Object.entries(composes))
  test.serial(`Compose ${version} runs the same file on both hosts at once`, async (t) => {
    const project = `compose${version}`
    const config = [{ subnet: `10.10.${version}.0/24` }, { subnet: `fd00:10:${version}::/64` }]
    const file = JSON.stringify({
      services: { web: { image, command: 'sleep 600', container_name: project } },
      networks: {
        default: {
          driver: 'midonet',
          driver_opts: { 'org.midonet.network': project, 'org.midonet.mtu': '1400' },
          enable_ipv6: true,
          ipam: { driver: 'midonet', config },
        },
      },
    })
    // The engine of Debian 12 is older than the API version that Compose 5 asks for by default.
    const script = `echo '${file}' | DOCKER_API_VERSION=1.41 ${program()} -f - -p ${project} up -d`
    passes(t, ...(await onBoth((engine) => engine.run('sh', '-c', script))))
    await checkSpans(t, [project, project], `${project}_default`)
  })
