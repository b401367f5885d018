/**
 * The JSON output and the metrics of the latest release. The test rebuilds the topology, containers and traffic of the
 * fixtures, and expects every key, code, metric and label again.
 */
import { once } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import test from 'ava'
import { fixtureOf, latestRelease as release } from '../../compat/releases.ts'
import {
  codesOf,
  metricLabelsOf,
  metricTypesOf,
  missingFrom,
  parseLines,
  shapeOf,
} from '../../compat/shape.ts'
import { fixture } from '../../fixture.ts'
import { must } from '../../lab/cluster/commands.ts'
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { Engine, image, outsideAddress } from '../../lab/engine.ts'
import { eventually } from '../../wait.ts'

const read = (name: string) => readFileSync(fixtureOf(release, name), 'utf8')
const linesOf = (name: string) => read(name).split('\n').filter(Boolean)

/** The command of each fixture. */
const commands = {
  'status.json': 'status',
  'json/version.json': 'version',
  'json/ps.json': 'ps',
  'json/flows.json': 'flows',
  'json/inspect-container.json': 'inspect app',
  'json/inspect-network.json': 'inspect shop',
  'json/policy-show.json': 'policy show',
  'json/trace.json': 'trace app db:80',
  'json/events.json': 'events',
  'json/network-ls.json': 'network ls',
  'json/host-ls.json': 'host ls',
  'json/group-ls.json': 'group ls',
  'json/policy-ls.json': 'policy ls',
  'json/policy-suggest.json': 'policy suggest trial',
  'json/policy-report.json': 'policy report app',
  'json/doctor.json': 'doctor',
} as const

/** The fixture of `midonet run --report`, and the file to which the test's job writes its report. */
const runReport = { fixture: 'json/run-report.json', file: '/run/report.json' } as const

/** The entries that the fixtures have only because their kernel lacked Geneve. */
const geneveFailure = /tunnel-interface-failed|\.tunnels\[\]\.problem|\.forwarder\.problems\[\]/

const started: Engine[] = []

test.after.always(() => Promise.all(started.map((engine) => engine.close())))

async function startContainers(engine: Engine): Promise<void> {
  const create = (line: string) =>
    engine.mustDocker('network', 'create', '-d', 'midonet', ...line.split(' '))
  await create('--subnet 10.21.0.0/24 --ipv6 --subnet fd00:21::/64 shop')
  await create(
    '--subnet 172.30.0.0/24 -o org.midonet.egress=internet -o org.midonet.observe=true trial',
  )
  await create('--subnet 10.23.0.0/24 --internal back')
  await engine.sleeper('db', withPolicy('shop', { ingress: 'app:80', egress: 'none' }), ...proxyDns)
  const egress = 'db:80,api.example.com:443,*.example.org:443,10.9.0.0/24:53/udp,host:25'
  await engine.sleeper('app', withPolicy('shop', { egress }), ...proxyDns, '--publish', '8080:80')
  await engine.sleeper('watched', 'trial', ...proxyDns)
  const limits = { 'allowed-addresses': '10.23.0.50', 'egress-rate': '10mbit' }
  await engine.sleeper('limited', withPolicy('back', limits))
  await engine.sleeper('member', withPolicy('back', { 'security-groups': 'web' }))
}

/** Adds a stored list with its users, and a job that has ended. */
async function startSandboxes(engine: Engine): Promise<void> {
  const entries = ['packages.example.com:443/tls', '*.example.net:443/tls', '10.8.0.0/24:22']
  await must(engine, 'policy', 'set', 'npm', ...entries)
  const egress = '@npm,db:80,git.example.com:443/tls'
  await engine.sleeper('builder', withPolicy('shop', { egress }), ...proxyDns)
  const labels = [
    'com.docker.compose.project=forge',
    'com.docker.compose.service=web',
    'com.docker.compose.config-hash=a',
    'org.midonet.ingress=app:80',
    'org.midonet.egress=@npm db:80 code.example.com:443',
  ].flatMap((label) => ['--label', label])
  await engine.sleeper('labelled', 'shop', ...proxyDns, ...labels)
  const job = `for port in 80 81; do nc -w 1 ${outsideAddress} $port; done; nslookup denied.example.com; true`
  const options = ['--allow', `${outsideAddress}:80`, '--report', runReport.file]
  await must(engine, 'run', ...options, '--', '--name', 'job', image, 'sh', '-c', job)
}

async function rebuild(): Promise<Engine> {
  const engine = await Engine.start()
  started.push(engine)
  // The stored bindings name these interfaces.
  const links = `for link in gns3in gns3out; do
    ip link add $link up type veth peer name p-$link; ip link set p-$link up
  done`
  await engine.run('sh', '-ec', links)
  const script = linesOf('topology.cli').flatMap((line) => ['-e', line])
  await must(engine, 'cli', '--aliases', ...script)
  await startContainers(engine)
  const listen = `require('net').createServer((socket) => socket.destroy()).listen(8099, () => console.log('up'))`
  const server = engine.spawn('ip', 'netns', 'exec', 'outside', process.execPath, '-e', listen)
  await once(server.stdout ?? server, 'data')
  // The first connection is denied, and the second is observed.
  await engine.exec('app', 'nc', '-w', '1', await engine.address6('db', 'shop'), '81')
  await engine.exec('watched', 'nc', '-w', '1', outsideAddress, '8099')
  await startSandboxes(engine)
  return engine
}

function entriesOf(command: string, output: string): readonly string[] {
  const value = command === 'events' ? parseLines(output) : JSON.parse(output)
  return [...shapeOf(value), ...codesOf(value)]
}

const running = fixture(rebuild)

test.serial(`each JSON fixture of ${release} has a command`, (t) => {
  const files = readdirSync(fixtureOf(release, 'json')).map((name) => `json/${name}`)
  t.deepEqual(missingFrom([...Object.keys(commands), runReport.fixture], files), [])
})

for (const [file, command] of Object.entries(commands))
  test.serial(`${command} --json has the keys and codes of ${release}`, async (t) => {
    const engine = await running()
    const hasGeneve = (await engine.run('ip', 'link', 'show', 'mt-geneve')).code === 0
    const before = entriesOf(command, read(file)).filter(
      (entry) => !(hasGeneve && geneveFailure.test(entry)),
    )
    // The exit status is ignored, because the topology has problems on purpose.
    const missing = async () => {
      const { stdout } = await engine.midonet(...command.split(' '), '--json')
      return missingFrom(entriesOf(command, stdout), before)
    }
    // Problems, health checks and traffic are reported with a delay.
    await eventually(t, missing, [], 60_000)
  })

test.serial(`the report of a job has the keys and codes of ${release}`, async (t) => {
  const { stdout } = await (await running()).run('cat', runReport.file)
  const before = entriesOf('run', read(runReport.fixture))
  t.deepEqual(missingFrom(entriesOf('run', stdout), before), [])
})

test.serial(`the metrics have the names, types and labels of ${release}`, async (t) => {
  const engine = await running()
  const before = [...linesOf('metrics.txt'), ...linesOf('metric-labels.txt')]
  const missing = async () => {
    const text = await engine.metrics()
    return missingFrom([...metricTypesOf(text), ...metricLabelsOf(text)], before)
  }
  await eventually(t, missing, [])
})
