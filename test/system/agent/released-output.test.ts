/**
 * The JSON output and the metrics of version 0.1.0. The test rebuilds the topology, containers and traffic of the
 * fixtures, and expects every key, code, metric and label again.
 */
import { readdirSync, readFileSync } from 'node:fs'
import test from 'ava'
import { fixtureOf } from '../../compat/releases.ts'
import {
  codesOf,
  metricLabelsOf,
  metricTypesOf,
  missingFrom,
  parseLines,
  shapeOf,
} from '../../compat/shape.ts'
import { fixture } from '../../fixture.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { must } from '../../lab/managed-cluster.ts'
import { proxyDns, withPolicy } from '../../lab/policy.ts'
import { eventually } from '../../wait.ts'

const read = (name: string) => readFileSync(fixtureOf('ff1e547d', name), 'utf8')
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
  'json/doctor.json': 'doctor',
} as const

/** The entries that the fixtures have only because their kernel lacked Geneve. */
const geneveFailure = /tunnel-interface-failed|\.tunnels\[\]\.problem|\.forwarder\.problems\[\]/

let started: Engine | undefined

test.after.always(() => started?.close())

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

const running = fixture(async () => {
  const engine = await Engine.start()
  started = engine
  // The stored bindings name these interfaces.
  const links = `for link in gns3in gns3out; do
    ip link add $link up type veth peer name p-$link; ip link set p-$link up
  done`
  await engine.run('sh', '-ec', links)
  await must(engine, 'cli', '--aliases', ...linesOf('topology.cli').flatMap((line) => ['-e', line]))
  await startContainers(engine)
  // The first connection is denied, and the second is observed.
  await engine.exec('app', 'nc', '-w', '1', await engine.address6('db', 'shop'), '81')
  await engine.exec('watched', 'nc', '-w', '1', outsideAddress, '80')
  return engine
})

function entriesOf(command: string, output: string): readonly string[] {
  const value = command === 'events' ? parseLines(output) : JSON.parse(output)
  return [...shapeOf(value), ...codesOf(value)]
}

test.serial('each JSON fixture of ff1e547d has a command', (t) => {
  const files = readdirSync(fixtureOf('ff1e547d', 'json')).map((name) => `json/${name}`)
  t.deepEqual(missingFrom(Object.keys(commands), files), [])
})

for (const [file, command] of Object.entries(commands))
  test.serial(`${command} --json has the keys and codes of ff1e547d`, async (t) => {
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

test.serial('the metrics have the names, types and labels of ff1e547d', async (t) => {
  const engine = await running()
  const before = [...linesOf('metrics.txt'), ...linesOf('metric-labels.txt')]
  const missing = async () => {
    const text = await engine.metrics()
    return missingFrom([...metricTypesOf(text), ...metricLabelsOf(text)], before)
  }
  await eventually(t, missing, [])
})
