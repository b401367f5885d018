/**
 * "Why can A not reach B?": each of the faults that people have most often is led back to its cause by one
 * command, on one machine with Docker.
 */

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

/** The first line of what a command says. */
async function says(t: ExecutionContext, command: string, expected: RegExp): Promise<void> {
  const said = await midonet(...command.split(' '))
  t.regex(said.split('\n')[0] ?? '', expected, said)
}

/** Asks db at a port, from web; nothing listens there. */
async function ask(port: number): Promise<number> {
  const address = await engine.address('db', 'back')
  const { code } = await engine.exec('web', 'nc', '-w', '1', address, String(port))
  return code
}

test.serial('a security group: named, with what it accepts', async (t) => {
  await says(
    t,
    'trace web db:5432',
    /^web cannot reach db:5432: security group store accepts only tcp 3306$/,
  )
  await says(t, 'trace web db:3306', /^web can reach db:3306/)
})

test.serial('what was refused is remembered, by name, also by the next agent', async (t) => {
  for (let tries = 0; tries < 3; tries++) await ask(5432)
  const line = /web +db +tcp 5432 +\d+ +refused: security group store accepts only tcp 3306/
  await eventually(t, () => midonet('flows', '--dropped'), line)
  t.regex(await midonet('flows', '--dropped', '--to', 'db', '--port', '5432'), line)
  t.notRegex(await midonet('flows', '--dropped', '--port', '80'), line)
  const log = async () => (await engine.run('cat', '/run/flows.log')).stdout
  const [first = ''] = (await eventually(t, log, /\n/)).split('\n')
  t.like(JSON.parse(first), { from: 'web', to: 'db', port: 5432 })
  await engine.stopAgent()
  await engine.startAgent()
  t.regex(await midonet('flows', '--dropped'), line)
})

test.serial('a group that only observes lets pass, and says what it would refuse', async (t) => {
  await cli('chain store set observe true')
  const address = await engine.address('db', 'back')
  t.true(await engine.reaches('web', address))
  await eventually(t, () => midonet('flows', '--dropped'), /icmp +\d+ +would be refused: /)
  await cli('chain store set observe false')
  t.true(await engine.isBlocked('web', address))
})

test.serial('a published port: who has it, and that it is reached from outside', async (t) => {
  await says(t, 'trace outside :8080', /^outside can reach :8080, and replies return$/)
  await says(t, `trace ${outsideAddress} :8080`, /can reach :8080/)
  await says(t, 'trace outside :8081', /no container publishes tcp port 8081/)
  await says(
    t,
    'trace outside web:80',
    /only through a published port; try midonet trace outside :8080/,
  )
})

test.serial('a wrong route: named', async (t) => {
  await cli('router shop add route dst 10.32.0.0/25 type blackhole')
  await says(
    t,
    'trace web db:3306',
    /cannot reach db:3306: router shop has a blackhole route to 10\.32\.0\.0\/25$/,
  )
  await cli('router shop delete route dst 10.32.0.0/25')
})

test.serial('a VPN over the subnet of a network: told by status', async (t) => {
  await engine.run(
    'sh',
    '-ec',
    'ip link add vpn0 type veth peer name vpn1; ip link set vpn0 up; ip addr add 10.31.0.77/16 dev vpn0',
  )
  await eventually(t, () => midonet('status'), /vpn0.*share addresses/s)
  await engine.run('ip', 'link', 'delete', 'vpn0')
  await eventually(t, async () => (await engine.status()).problems, [])
})

test.serial('doctor: all is tried, and nothing stays', async (t) => {
  const before = await engine.leftovers()
  const said = await midonet('doctor')
  t.regex(said, /^ok +kernel +Linux /m)
  t.regex(said, /^ok +docker +Docker \d/m)
  t.regex(said, /^ok +firewall +the host forwards/m)
  t.regex(said, /^ok +stream +two test containers: [\d.]+ Gbit\/s$/m)
  t.regex(said, /\nall well$/)
  t.deepEqual(await engine.leftovers(), before)
})

test.serial('the log says when it is ready, and what comes', async (t) => {
  t.regex(engine.log('node'), /midonet: ready: version \S+, ebpf forwards, store leveldb:/)
  await cli('bridge', await bridgeOf('back'), 'set', 'state', 'down')
  await eventually(t, () => engine.log('node'), /midonet: problem: .*back/)
  await cli('bridge', await bridgeOf('back'), 'set', 'state', 'up')
  await eventually(t, () => engine.log('node'), /midonet: over: .*back/)
})

test.serial('no agent: said, with what to do', async (t) => {
  await engine.stopAgent()
  t.teardown(() => engine.startAgent())
  await says(t, 'status', /no agent runs here .*start one: midonet agent/)
  const said = await midonet('doctor')
  t.regex(said, /^PROBLEM +agent +no agent runs here/m)
})

const bridgeOf = (network: string) =>
  engine.mustDocker('network', 'inspect', '-f', '{{.Id}}', network)
