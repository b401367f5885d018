/** Troubleshooting on one Docker host: a single command finds the cause of each common connectivity fault. */

import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import type { FlowLine } from '../../../traffic/history/history.ts'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { eventually, waitFor } from '../../wait.ts'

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
    await connect(3306)
    await eventually(t, () => midonet('flows'), /web +db +tcp 3306 +1 +allowed/)
    await engine.stopAgent()
    await engine.startAgent()
    t.regex(await midonet('flows', '--dropped'), line)
    t.regex(await midonet('flows'), /web +db +tcp 3306 +1 +allowed/)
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

const exitCode = async (...ends: string[]) =>
  (await engine.midonet('trace', '--exit-code', ...ends)).code

test.serial('trace explains networks on different routers, and flows agrees', async (t) => {
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.33.0.0/24', 'other')
  await engine.sleeper('lonely', 'other')
  t.teardown(async () => {
    await engine.docker('rm', '-f', 'lonely')
    await engine.docker('network', 'rm', 'other')
  })
  const cause = 'networks other and back are not on the same router; .*org.midonet.router'
  await expectOutput(
    t,
    'trace lonely db:3306',
    new RegExp(`^lonely cannot reach db:3306: ${cause}`),
  )
  await engine.exec('lonely', 'nc', '-w', '1', await engine.address('db', 'back'), '3306')
  t.regex(
    await midonet('flows', '--from', 'lonely'),
    new RegExp(
      `\\n.* lonely +db +tcp 3306 +\\d+ +denied: ${cause}=NAME(\\nThe agent was stopped.*)?$`,
    ),
  )
  t.deepEqual(
    await Promise.all([
      exitCode('web', 'db:3306'),
      exitCode('web', 'nosuch'),
      exitCode('lonely', 'db'),
      exitCode('web', 'outside:443'),
    ]),
    [0, 1, 2, 3],
  )
})

test.serial('a denied reply from a published port has one line in flows', async (t) => {
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.34.0.0/24', 'far')
  await engine.sleeper('mute', 'far', '-p', '8082:82')
  t.teardown(async () => {
    await engine.docker('rm', '-f', 'mute')
    await engine.docker('network', 'rm', 'far')
  })
  await engine.mustDocker('exec', '-d', 'mute', 'nc', '-l', '-p', '82')
  const format = '{{.NetworkSettings.Networks.far.EndpointID}}'
  const id = (await engine.mustDocker('inspect', '-f', format, 'mute')).trim()
  const rule = { condition: { protocol: { is: 6 } }, action: { kind: 'drop' } }
  await engine.put(
    ['chain', { id: 'mute' }],
    ['rule', { id: 'mute', chain: 'mute', position: 1, ...rule }],
  )
  const operations = [{ op: 'patch', kind: 'port', id, value: { inboundChain: 'mute' } }]
  await engine.post('/v1/transaction', { operations })
  await engine.exec('web', 'nc', '-w', '1', hostAddress, '8082')
  // The server repeats its SYN-ACK after 1, 3 and 7 seconds, although the client has given up.
  await sleep(8_500)
  const { flows } = JSON.parse(await midonet('flows', '--json', '--to', 'mute'))
  t.deepEqual(
    flows.map(({ from, port, verdict }: FlowLine) => [from, port, verdict]),
    [['web', 8082, 'refused']],
  )
})

test.serial('trace says how far it checked when the host has another firewall', async (t) => {
  const trace = async (to: string) =>
    String((await engine.post('/path', { from: 'web', to }))?.verdict)
  t.regex(
    await trace('outside:443'),
    /as far as it was checked: the network beyond eth0 of host \S+ was not checked$/,
  )
  t.regex(await trace('host:22'), /^web can reach host:22/)
  const rules = `add table inet other
    add chain inet other forward { type filter hook forward priority 0; }
    add chain inet other input { type filter hook input priority 0; }
    add rule inet other forward tcp dport 25 drop; add rule inet other input tcp dport 23 drop`
  await engine.run('nft', rules)
  t.teardown(() => engine.run('nft', 'delete table inet other'))
  t.regex(
    await trace('outside:25'),
    /^web cannot reach outside:25: .* drops the connection in chain forward of the nftables table inet other$/,
  )
  t.regex(
    await trace('host:22'),
    /the host's firewall was not checked \(nftables has rules in inet other input\)$/,
  )
})

test.serial('trace and flows show a port filter that drops ARP', async (t) => {
  await engine.sleeper('worker', 'front')
  t.teardown(() => engine.docker('rm', '-f', 'worker'))
  const port = await engine.mustDocker(
    'inspect',
    '-f',
    '{{.NetworkSettings.Networks.front.EndpointID}}',
    'worker',
  )
  const condition = { dst: { is: '10.31.0.0/24', not: true } }
  await engine.put(
    ['chain', { id: 'nonet', name: 'nonet' }],
    ['rule', { id: 'nonet1', chain: 'nonet', position: 1, condition, action: { kind: 'drop' } }],
  )
  await engine.post('/v1/transaction', {
    operations: [{ op: 'patch', kind: 'port', id: port, value: { inboundChain: 'nonet' } }],
  })
  t.true(await engine.isBlocked('worker', await engine.address('web', 'front')))
  await expectOutput(
    t,
    'trace worker web:80',
    /^worker cannot reach web:80: ARP is denied: rule 1 of nonet/,
  )
  await eventually(
    t,
    () => midonet('flows', '--dropped'),
    /worker +web +arp +\d+ +denied: rule 1 of nonet/,
  )
})

test.serial(
  'trace shows denied ARP on the other network through which a server replies',
  async (t) => {
    const options = ['--subnet', '10.33.0.0/24', '-o', 'org.midonet.router=shop']
    await engine.mustDocker('network', 'create', '--driver', 'midonet', ...options, 'far')
    await engine.sleeper('visitor', 'far')
    // Docker puts the default route on the first network by name.
    await engine.sleeper('dual', 'back')
    await engine.mustDocker('network', 'connect', 'front', 'dual')
    t.teardown(async () => {
      await engine.mustDocker('rm', '-f', 'visitor', 'dual')
      await engine.mustDocker('network', 'rm', 'far')
    })
    const format = '{{.NetworkSettings.Networks.back.EndpointID}}'
    const port = await engine.mustDocker('inspect', '-f', format, 'dual')
    const condition = { dst: { is: '10.33.0.0/24', not: true } }
    await engine.put(
      ['chain', { id: 'tofar', name: 'tofar' }],
      ['rule', { id: 'tofar1', chain: 'tofar', position: 1, condition, action: { kind: 'drop' } }],
    )
    const filter = (inboundChain: string | null) =>
      engine.post('/v1/transaction', {
        operations: [{ op: 'patch', kind: 'port', id: port, value: { inboundChain } }],
      })
    const address = await engine.address('dual', 'front')
    await filter('tofar')
    t.true(await engine.isBlocked('visitor', address))
    await expectOutput(
      t,
      `trace visitor ${address}:80`,
      /replies are dropped: ARP is denied: rule 1 of tofar/,
    )
    await filter(null)
    // After its third ARP request, Linux waits a second, and then drops the packets that it has queued.
    const pid = await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', 'dual')
    t.like(await engine.run('nsenter', '-t', pid, '-n', 'ip', 'neigh', 'flush', 'all'), { code: 0 })
    t.true(await engine.reaches('visitor', address))
    await expectOutput(t, `trace visitor ${address}:80`, /and replies return$/)
  },
)

test.serial('flows lists the connection of a container that has already exited', async (t) => {
  const since = new Date().toISOString()
  const web = await engine.address('web', 'front')
  await engine.docker(
    'run',
    '--rm',
    '--name',
    'job',
    '--network',
    'front',
    image,
    'nc',
    '-w',
    '1',
    web,
    '7',
  )
  await eventually(
    t,
    () => midonet('flows', '--since', since),
    /^LAST.*\n\S+ +job +web +tcp 7 +1 +allowed$/,
  )
  t.regex(
    await midonet('flows', '--since', 'yesterday'),
    /invalid time "yesterday"; use a duration/,
  )
})

test.serial('flows does not judge a connection by the routes of a stopping server', async (t) => {
  const create = ['network', 'create', '--driver', 'midonet', '--internal']
  for (const network of ['left', 'right']) await engine.mustDocker(...create, network)
  await engine.sleeper('caller', 'left')
  await engine.sleeper('stopping', 'left')
  await engine.mustDocker('network', 'connect', 'right', 'stopping')
  t.teardown(async () => {
    await engine.mustDocker('rm', '-f', 'caller', 'stopping')
    await engine.mustDocker('network', 'rm', 'left', 'right')
  })
  const address = await engine.address('stopping', 'left')
  const namespace = await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', 'stopping')
  const isPreparing = async () => (await engine.status()).forwarding?.forwarder?.isPreparing
  await waitFor('the prepared flows', isPreparing, false)
  // The agent reads the connection only when Docker would have begun to remove the interface.
  await engine.signalAgent('STOP')
  try {
    await engine.exec('caller', 'nc', '-w', '1', address, '7')
    await engine.sh(`nsenter -t ${namespace.trim()} -n ip link set eth0 down`)
  } finally {
    await engine.signalAgent('CONT')
  }
  t.regex(
    await midonet('flows', '--to', 'stopping'),
    /^LAST.*\n\S+ +caller +stopping +tcp 7 +1 +allowed(\nThe agent was stopped.*)?$/,
  )
  await expectOutput(t, 'trace caller stopping:7', /^caller can send .* replies are dropped/)
})

test.serial('health checks are not listed as traffic', async (t) => {
  const server = engine.spawn(
    'nsenter',
    '-t',
    await engine.pidOf('web'),
    '-n',
    '-m',
    '-p',
    'httpd',
    '-f',
    '-p',
    '85',
  )
  const router = (await engine.objects('router')).find(({ name }) => name === 'shop')?.id
  const [address, since] = [await engine.address('web', 'front'), new Date().toISOString()]
  const up = { adminUp: true }
  const member = (port: number) =>
    ['poolMember', { id: `m${port}`, pool: 'p', address, port, weight: 1, ...up }] as const
  await engine.put(
    ['loadBalancer', { id: 'lb', router, ...up }],
    [
      'healthMonitor',
      { id: 'h', kind: 'tcp', delaySeconds: 1, timeoutSeconds: 1, maxRetries: 2, ...up },
    ],
    ['balancerPool', { id: 'p', loadBalancer: 'lb', healthMonitor: 'h', ...up }],
    [
      'vip',
      {
        id: 'v',
        loadBalancer: 'lb',
        pool: 'p',
        address: '10.99.0.1',
        protocol: 'tcp',
        port: 80,
        persistence: 'none',
        ...up,
      },
    ],
    member(85),
    member(86),
  )
  t.teardown(async () => {
    server.kill()
    await engine.post('/v1/transaction', {
      operations: [{ op: 'delete', kind: 'loadBalancer', id: 'lb', cascade: true }],
    })
  })
  const health = async () => (await engine.objects('poolMember')).map(({ status }) => status)
  await eventually(t, health, ['active', 'inactive'])
  // Denials are reported in order, so this one shows that earlier ones would be listed by now.
  await connect(5433)
  const listed = await eventually(t, () => midonet('flows', '--since', since), /5433/)
  t.is(listed.split('\n').length, 2, listed)
})

test.serial('trace explains containers that are stopped or on the default bridge', async (t) => {
  await engine.sleeper('plain', 'bridge')
  t.teardown(() => engine.docker('rm', '-f', 'plain'))
  await expectOutput(
    t,
    'trace web plain:80',
    /^web cannot reach plain:80: a network of another driver is reachable only/,
  )
  await engine.mustDocker('kill', 'plain')
  await expectOutput(t, 'trace web plain:80', /container plain is not running/)
  await expectOutput(t, 'trace web', /the destination is missing/)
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
  // Events are recorded in order, so this one follows those of the doctor.
  await engine.sleeper('midonet-doctor-1-a', 'front')
  await eventually(t, () => midonet('events'), /connect +midonet-doctor-1-a/)
  for (const history of ['events', 'flows'])
    t.notRegex(await midonet(history), /midonet-doctor(?!-1-a)/)
  await engine.mustDocker('kill', 'midonet-doctor-1-a')
  await eventually(t, () => midonet('inspect', 'midonet-doctor-1-a'), /is not running; start it/)
  await engine.mustDocker('rm', 'midonet-doctor-1-a')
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
