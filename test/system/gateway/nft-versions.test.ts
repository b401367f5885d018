/**
 * The table on a real kernel, with the nft of Debian 12 and that of Debian 13. Either may be the agent's while the
 * other is the host's.
 */
import { connect, createServer } from 'node:net'
import test, { type ExecutionContext } from 'ava'
import type {
  DesiredPortMapping,
  DesiredState,
  DesiredUplink,
} from '../../../gateway/host/desired.ts'
import { kernelSettings, type Run, runCommand } from '../../../gateway/host/exec.ts'
import { FirewallMonitor, kernelRuleset } from '../../../gateway/host/firewall-monitor.ts'
import { renderRuleset } from '../../../gateway/host/nftables.ts'
import { Nftables, parseListing } from '../../../gateway/host/table.ts'
import { newerNft } from '../../lab/install/release.ts'

const [loader, ...words] = newerNft()
const older: Run = runCommand
const newer: Run = (_, args, input) => runCommand(loader, [...words, ...args], input)

function uplink(n: number): DesiredUplink {
  const id = ((n + 1) * 2_654_435_761).toString(16).slice(-8).padEnd(11, '0')
  const subnets = Array.from({ length: n === 0 ? 6 : 1 }, (_, at) => ({
    subnet: `10.${n}.${4 * at}.0/22`,
    gateway: `10.${n}.${4 * at}.1`,
  }))
  subnets.push({
    subnet: `fd00:${(n + 1).toString(16)}::/64`,
    gateway: `fd00:${(n + 1).toString(16)}::1`,
  })
  return {
    id,
    router: `r${n}`,
    interface: `mu${id}`,
    datapathInterface: `mn${id}`,
    hostAddress: `169.254.${n}.1`,
    gateways: [],
    hostCidr: `169.254.${n}.1/30`,
    mtu: 1500,
    hostMac: '02:00:00:00:00:01',
    routerAddress: `169.254.${n}.2`,
    isShared: n % 2 === 0,
    link6: { outside: `fd6d::${n + 1}:1`, inside: `fd6d::${n + 1}:2` },
    routedAddresses: { subnets: [], overrides: [] },
    subnets,
    routes: [],
    hairpin: subnets.map(({ subnet }) => subnet),
  }
}

/** The ports are spread over the whole range, with a dense block. TCP leads to a server on the loopback interface. */
function mapping(n: number): DesiredPortMapping {
  const protocol = (['tcp', 'tcp', 'udp', 'sctp'] as const)[n % 4] ?? 'tcp'
  const hostPort = n < 100 ? 8000 + n : 10_000 + ((n * 7919) % 55_000)
  const target = { address: `127.1.${n >> 8}.${n & 255}`, address6: 'fd00:1::5', port: 7 }
  return {
    endpoint: `e${n}`,
    interface: 'mu',
    protocol,
    hostAddress: undefined,
    hostPort,
    ...target,
    ...(n % 3 === 0 && { judgesClients: true, interface: uplink(0).interface }),
  }
}

function stateOf(uplinks: number, ports: number): DesiredState {
  return {
    tunnels: [
      { address: '192.0.2.1', udpPort: 4789 },
      { address: '2001:db8::1', udpPort: undefined },
    ],
    uplinks: Array.from({ length: uplinks }, (_, n) => uplink(n)),
    portMappings: Array.from({ length: ports }, (_, n) => mapping(n)),
  }
}

const rulesetOf = (uplinks: number, ports: number) =>
  renderRuleset(stateOf(uplinks, ports), {
    closed: ['br-0123456789ab', 'docker0'],
    lookalikes: ['br-lan', 'br-wan'],
    closedSubnets: ['172.17.0.0/16', '172.19.0.0/16'],
    lan: [{ interface: 'eth0', address: '192.0.2.1', broadcast: '192.0.2.255' }],
  })

async function nft(run: Run, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await run('nft', words)
  if (code !== 0) throw new TypeError(stderr)
  return stdout
}

const chainsOf = async (run: Run) =>
  [...parseListing(await nft(run, '-s', 'list', 'table', 'inet', 'midonet'))].sort()

function open(t: ExecutionContext, run: Run) {
  const monitor = new FirewallMonitor(kernelRuleset, kernelSettings, run)
  t.teardown(async () => {
    monitor.close()
    await nft(newer, 'flush ruleset')
  })
  const scripts: string[] = []
  const recording: Run = (command, args, input) => {
    scripts.push(input ?? 'list')
    return run(command, args, input)
  }
  return { monitor, scripts, table: new Nftables(recording, monitor.countOwnCommits) }
}

for (const [name, agent, host] of [
  ['newer', newer, older],
  ['older', older, newer],
] as const) {
  test.serial(`the ${name} nft changes chains, and the other one can read the table`, async (t) => {
    const { table, scripts } = open(t, agent)
    await table.apply(rulesetOf(1, 0))
    scripts.length = 0
    const sizes = [
      [16, 16],
      [17, 17],
      [60, 300],
      [20, 1],
      [40, 200],
    ] as const
    for (const [uplinks, ports] of sizes) t.false(await table.apply(rulesetOf(uplinks, ports)))
    t.is(scripts.length, sizes.length)
    t.notRegex(scripts.join(''), /delete table/)
    t.notRegex(await nft(host, 'list ruleset'), /\b(v?map|set) [\w{]+ \{|vmap/)
    const changed = await chainsOf(host)
    await nft(agent, 'flush ruleset')
    t.true(await table.apply(rulesetOf(40, 200)))
    t.deepEqual(await chainsOf(host), changed)
  })

  test.serial(`the ${name} nft restores what was damaged, and only reports that`, async (t) => {
    const { table } = open(t, agent)
    const ruleset = rulesetOf(20, 40)
    await table.apply(ruleset)
    const intact = await chainsOf(agent)
    for (const damage of [
      'flush chain inet midonet publish',
      'flush table inet midonet',
      'insert rule inet midonet tunnel_egress accept',
      'add table inet midonet { flags dormant; }',
      'add chain inet midonet forward { policy drop; }',
      'add chain inet midonet extra',
      'flush chain inet midonet output; delete chain inet midonet output',
    ]) {
      await nft(host, damage)
      t.true(await table.apply(ruleset), damage)
      t.deepEqual(await chainsOf(agent), intact, damage)
    }
    await nft(host, 'add chain inet midonet extra; delete chain inet midonet extra')
    t.false(await table.apply(ruleset))
    t.false(table.isDoubtful)
    const restarted = open(t, agent)
    await restarted.table.apply(ruleset)
    t.notRegex(restarted.scripts.join(''), /delete table|publish_|egress_/)
  })
}

test.serial(
  "a newer nft's named set works beside the newer nft, and explains a crash of the older",
  async (t) => {
    await nft(newer, 'table inet admin { set blocked { type ipv4_addr; }; }')
    await t.notThrowsAsync(open(t, newer).table.apply(rulesetOf(2, 2)))
    await t.throwsAsync(open(t, older).table.apply(rulesetOf(3, 3)), {
      message: /nft was terminated by SIGSEGV; .* upgrade nftables$/,
    })
  },
)

test.serial('each published port leads to its own target through the tree', async (t) => {
  await runCommand('ip', ['link', 'set', 'lo', 'up'])
  const server = createServer((socket) => socket.end(socket.localAddress ?? ''))
  await new Promise<void>((resolve) => server.listen(7, '0.0.0.0', resolve))
  t.teardown(() => server.close())
  await open(t, older).table.apply(rulesetOf(1, 600))
  const fetch = (port: number) =>
    new Promise<string>((resolve) => {
      connect(port, '127.0.0.1')
        .on('data', (data) => resolve(String(data)))
        .on('error', () => resolve('refused'))
    })
  for (const { protocol, hostPort, address = '' } of stateOf(1, 600).portMappings)
    t.is(await fetch(hostPort), protocol === 'tcp' ? address : 'refused', String(hostPort))
})

test.serial('a change of a legacy table changes the version, and traffic does not', async (t) => {
  await runCommand('ip', ['link', 'set', 'lo', 'up'])
  const { monitor, table } = open(t, older)
  for (const [command, loopback] of [
    ['iptables-legacy', '127.0.0.1'],
    ['ip6tables-legacy', '::1'],
  ] as const)
    for (const change of ['-A OUTPUT -o lo', '-P FORWARD DROP', '-R OUTPUT 1 -o lo -p tcp']) {
      const before = monitor.readVersion()
      t.like(await runCommand(command, ['-w', ...change.split(' ')]), { code: 0 })
      const after = monitor.readVersion()
      t.not(after, before, `${command} ${change}`)
      await new Promise((resolve) => connect(9, loopback).on('error', resolve))
      await table.apply(rulesetOf(1, change.length))
      t.is(monitor.readVersion(), after, `${command} ${change}`)
    }
})
