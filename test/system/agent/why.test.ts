/** Troubleshooting on one Docker host: a single command finds the cause of each common connectivity fault. */

import test, { type ExecutionContext } from 'ava'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

let engine: Engine

test.before(async () => {
  engine = await Engine.start([], {
    MIDONET_FLOW_LOG: '/run/flows.log',
    ...timers({ eventLog: 500 }),
  })
  const make = (name: string, subnet: string) =>
    engine.mustDocker(
      ...['network', 'create', '--driver', 'midonet', '--ipam-driver', 'midonet'],
      ...['--subnet', subnet, '-o', 'org.midonet.router=shop', name],
    )
  await make('front', '10.31.0.0/24')
  await make('back', '10.32.0.0/24')
  await cli('chain create name store')
  await cli('chain store add rule proto tcp dst-port 3306 type accept')
  await engine.sleeper('web', 'front', '-p', '8080:80')
  const groups = 'name=back,driver-opt=org.midonet.security-groups=store'
  await engine.sleeper('db', groups)
})
test.after.always(() => engine?.close())
test.afterEach.always((t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

async function midonet(...args: string[]): Promise<string> {
  const { stdout, stderr } = await engine.midonet(...args)
  return `${stdout}${stderr}`.trim()
}

const cli = (...words: string[]) => midonet('cli', '-e', ...words)

/** Asserts on the first line of a command's output. */
async function expectOutput(t: ExecutionContext, command: string, expected: RegExp): Promise<void> {
  const output = await midonet(...command.split(' '))
  t.regex(output.split('\n')[0] ?? '', expected, output)
}

/** Connects from web to a port of db on which nothing listens. */
async function connect(port: number): Promise<number> {
  const address = await engine.address('db', 'back')
  const { code } = await engine.exec('web', 'nc', '-w', '1', address, String(port))
  return code
}

test.serial(
  'trace names the security group that denies a packet, and its allowed ports',
  async (t) => {
    await expectOutput(
      t,
      'trace web db:5432',
      /^web cannot reach db:5432: security group store accepts only tcp 3306$/,
    )
    await expectOutput(t, 'trace web db:3306', /^web can reach db:3306/)
  },
)

test.serial(
  'denied traffic is listed by container name and survives an agent restart',
  async (t) => {
    for (let tries = 0; tries < 3; tries++) await connect(5432)
    const line = /web +db +tcp 5432 +\d+ +denied: security group store accepts only tcp 3306/
    await eventually(t, () => midonet('flows', '--dropped'), line)
    t.regex(await midonet('flows', '--dropped', '--to', 'db', '--port', '5432'), line)
    t.notRegex(await midonet('flows', '--dropped', '--port', '80'), line)
    const log = async () => (await engine.run('cat', '/run/flows.log')).stdout
    const [first = ''] = (await eventually(t, log, /\n/)).split('\n')
    t.like(JSON.parse(first), { from: 'web', to: 'db', port: 5432 })
    await engine.stopAgent()
    await engine.startAgent()
    t.regex(await midonet('flows', '--dropped'), line)
  },
)

test.serial('a group in observe mode passes traffic and reports what it would deny', async (t) => {
  await cli('chain store set observe true')
  const address = await engine.address('db', 'back')
  t.true(await engine.reaches('web', address))
  await eventually(t, () => midonet('flows', '--dropped'), /icmp +\d+ +would be denied: /)
  await cli('chain store set observe false')
  t.true(await engine.isBlocked('web', address))
})

test.serial('trace follows a published port from outside', async (t) => {
  await expectOutput(t, 'trace outside :8080', /^outside can reach :8080, and replies return$/)
  await expectOutput(t, `trace ${outsideAddress} :8080`, /can reach :8080/)
  await expectOutput(t, 'trace outside :8081', /no container publishes tcp port 8081/)
  await expectOutput(
    t,
    'trace outside web:80',
    /only through a published port; try midonet trace outside :8080/,
  )
})

test.serial('trace names a blackhole route', async (t) => {
  await cli('router shop add route dst 10.32.0.0/25 type blackhole')
  await expectOutput(
    t,
    'trace web db:3306',
    /cannot reach db:3306: router shop has a blackhole route to 10\.32\.0\.0\/25$/,
  )
  await cli('router shop delete route dst 10.32.0.0/25')
})

test.serial('status reports a VPN that overlaps the subnet of a network', async (t) => {
  await engine.run(
    'sh',
    '-ec',
    'ip link add vpn0 type veth peer name vpn1; ip link set vpn0 up; ip addr add 10.31.0.77/16 dev vpn0',
  )
  await eventually(
    t,
    () => midonet('status'),
    /overlaps .*vpn0.*some addresses\s+are\s+unreachable/s,
  )
  await engine.run('ip', 'link', 'delete', 'vpn0')
  await eventually(t, async () => (await engine.status()).problems, [])
})

test.serial('doctor runs all checks and leaves nothing behind', async (t) => {
  const before = await engine.leftovers()
  const output = await midonet('doctor')
  t.regex(output, /^ok +kernel +Linux /m)
  t.regex(output, /^ok +docker +Docker \d/m)
  t.regex(output, /^ok +firewall +the rules are in place/m)
  t.regex(output, /^ok +stream +[\d.]+ Gbit\/s between two test containers$/m)
  t.regex(output, /\nno problems found$/)
  t.deepEqual(await engine.leftovers(), before)
})

test.serial('the log records readiness, new problems and resolved problems', async (t) => {
  t.regex(engine.log('node'), /midonet: ready: version \S+, datapath ebpf, store leveldb:/)
  await cli('bridge', await bridgeOf('back'), 'set', 'state', 'down')
  await eventually(t, () => engine.log('node'), /midonet: problem: .*back/)
  await cli('bridge', await bridgeOf('back'), 'set', 'state', 'up')
  await eventually(t, () => engine.log('node'), /midonet: resolved: .*back/)
})

test.serial('status and doctor report a stopped agent with a remedy', async (t) => {
  await engine.stopAgent()
  t.teardown(() => engine.startAgent())
  await expectOutput(t, 'status', /the agent is not running .*start it with: midonet agent/)
  const output = await midonet('doctor')
  t.regex(output, /^PROBLEM +agent +the agent is not running/m)
  t.is(output.match(/^PROBLEM/gm)?.length, 1)
})

const bridgeOf = (network: string) =>
  engine.mustDocker('network', 'inspect', '-f', '{{.Id}}', network)
