/** Tests of the coexistence with iptables rules: tables that block uplinks, and networks that must stay isolated. */

import test, { type ExecutionContext } from 'ava'
import { removeAll } from '../../gateway/gateway.ts'
import type { Run } from '../../gateway/host/exec.ts'
import { closeFirewalld } from '../../gateway/host/firewalld.ts'
import { readForwardChains } from '../../gateway/host/forward/foreign.ts'
import { writeGuard } from '../../gateway/host/forward-guard.ts'
import {
  bridgesInNftables,
  closedInterfaces,
  enableForwarding,
  openForward,
} from '../../gateway/host/iptables.ts'
import { listTable, tokenize } from '../../gateway/host/iptables-listing.ts'
import { FakeHost } from './fake.ts'
import { openGateway } from './start.ts'
import { host as hostId, openTopology, putNetwork } from './topology.ts'

/** Starts a gateway and lets it check the host once after it has settled. */
async function serve(t: ExecutionContext, host: FakeHost): Promise<void> {
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  for (let times = 0; times < 2; times++) {
    const gateway = openGateway(t, { store, hostId, ...host.access })
    await gateway.settled(store.revision)
    t.deepEqual(await gateway.problems(), [])
    await gateway.close()
  }
}

const accept = (chain: string, direction: string, name = 'mu+') =>
  `-A ${chain} ${direction} ${name} -m comment --comment midonet -j ACCEPT`
const managed = [accept('FORWARD', '-i'), accept('FORWARD', '-o')]

test('a failed command is not taken for a missing table', async (t) => {
  const host = new FakeHost()
  host.kernel.set('net/ipv4/ip_forward', '0')
  const run: Run = async () => ({ code: 1, stdout: '', stderr: 'Cannot allocate memory' })
  const expected = { message: /failed: Cannot allocate memory/ }
  await t.throwsAsync(listTable(run, 'iptables'), expected)
  await t.throwsAsync(bridgesInNftables(run, 4, false), expected)
  await t.throwsAsync(closeFirewalld(run), expected)
  await t.throwsAsync(
    enableForwarding(run, host.settings, 4, async () => {}),
    expected,
  )
  const missing: Run = async () => ({ code: undefined, stdout: '', stderr: '' })
  const unguarded = enableForwarding(missing, host.settings, 4, () => writeGuard(missing, ''))
  await t.throwsAsync(unguarded, { message: /apt-get install nftables/ })
  t.is(host.kernel.get('net/ipv4/ip_forward'), '0', 'the host has not become an open router')
})

test('a filter table that iptables cannot express is read from nft', async (t) => {
  const chain = { family: 'ip', table: 'filter', name: 'FORWARD', hook: 'forward', policy: 'drop' }
  const run: Run = async (command) =>
    command === 'nft'
      ? { code: 0, stdout: JSON.stringify({ nftables: [{ table: {} }, { chain }] }), stderr: '' }
      : { code: 1, stdout: '', stderr: "table `filter' is incompatible, use 'nft' tool." }
  t.like(await readForwardChains(run, new FakeHost().settings, 4), [
    { table: 'ip filter', policy: 'drop' },
  ])
})

test('a firewall that cannot be read is a problem, and delays no container', async (t) => {
  const host = new FakeHost()
  host.jsonListing = { code: 1, stdout: '', stderr: 'Cannot allocate memory' }
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = openGateway(t, { store, hostId, ...host.access })
  await gateway.settled(store.revision)
  await gateway.check()
  t.like(await gateway.problems(), [{ code: 'check-failed', component: "the host's firewall" }])
})

test("Docker's rules may be in legacy tables, which only iptables-legacy manages", async (t) => {
  const host = new FakeHost()
  host.kernel.set('net/ipv4/ip_forward', '1')
  const docker = ['-P FORWARD DROP', '-N DOCKER-USER', '-A FORWARD -j DOCKER-USER']
  host.legacy = [...docker]
  await serve(t, host)
  t.deepEqual(host.legacy, [...docker, ...managed])
  t.deepEqual(host.rules, [])
  await removeAll({ links: host.links, run: host.run, settings: host.settings })
  t.deepEqual(host.legacy, docker)
})

test("an administrator's rules precede MidoNet's, whenever they were added", async (t) => {
  const host = new FakeHost()
  host.kernel.set('net/ipv4/ip_forward', '1')
  host.filter = ['-P FORWARD DROP']
  // An earlier agent accepted uplink traffic ahead of all other rules.
  const before = ['-i', '-o'].map((direction) => accept('DOCKER-USER', direction))
  host.rules = [...before, '-A DOCKER-USER -i eth0 -j DROP', '-A FORWARD -j DOCKER-USER']
  await serve(t, host)
  const unmanaged = ['-A DOCKER-USER -i eth0 -j DROP', '-A FORWARD -j DOCKER-USER']
  t.deepEqual(host.rules, [...unmanaged, ...managed])
  host.rules.push('-A FORWARD -s 10.1.0.7/32 -j DROP')
  await serve(t, host)
  t.deepEqual(host.rules, [...unmanaged, '-A FORWARD -s 10.1.0.7/32 -j DROP', ...managed])
})

for (const last of [
  ['-A FORWARD -j REJECT --reject-with icmp-host-prohibited'],
  ['-A FORWARD -j ufw-reject-forward', '-A ufw-reject-forward -j REJECT'],
  ['-A FORWARD -j ufw6-reject-forward', '-A ufw6-reject-forward -j REJECT'],
])
  test(`a rule that rejects the remaining traffic stays last: ${last[0]}`, async (t) => {
    const host = new FakeHost()
    host.kernel.set('net/ipv4/ip_forward', '1')
    host.rules = ['-A FORWARD -j ufw-before-forward', ...last, ...managed]
    await serve(t, host)
    t.deepEqual(host.rules, ['-A FORWARD -j ufw-before-forward', ...managed, ...last])
  })

const ufwDefault = ['after-logging', 'reject', 'track'].map(
  (name) => `-A FORWARD -j ufw-${name}-forward`,
)
const ownRule = '-A FORWARD -s 10.1.0.7/32 -j DROP'

for (const [title, policy, before, after] of [
  ['precede the log of blocked packets', 'DROP', ufwDefault, [...managed, ...ufwDefault]],
  ['stay during a reload', 'ACCEPT', [...managed, ...ufwDefault], [...managed, ...ufwDefault]],
  [
    'of an earlier version are not interrupted',
    'DROP',
    [...ufwDefault, ...managed],
    [...managed, ...ufwDefault, ...managed],
  ],
  [
    "follow an administrator's later rule",
    'DROP',
    [...managed, ...ufwDefault, ...managed, ownRule],
    [...ufwDefault, ownRule, ...managed],
  ],
] as const)
  test(`with ufw, the accept rules ${title}`, async (t) => {
    const host = new FakeHost()
    host.kernel.set('net/ipv4/ip_forward', '1')
    host.filter = [`-P FORWARD ${policy}`]
    host.rules = [...before]
    await serve(t, host)
    t.deepEqual(host.rules, [...after])
  })

test('checking for legacy tables does not create them', async (t) => {
  const host = new FakeHost()
  await serve(t, host)
  t.deepEqual(
    host.commands.filter((command) => command.includes('legacy')),
    [],
  )
})

/** The output of `iptables -S` for a network with the bridge br-app, by Docker release. */
const dockerRules = {
  '20.10': [
    '-A FORWARD -o br-app -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
    '-A FORWARD -o br-app -j DOCKER',
    '-A FORWARD -i br-app ! -o br-app -j ACCEPT',
    '-A DOCKER-ISOLATION-STAGE-1 -i br-app ! -o br-app -j DOCKER-ISOLATION-STAGE-2',
    '-A DOCKER-ISOLATION-STAGE-2 -o br-app -j DROP',
  ],
  '28': [
    '-A DOCKER -d 172.30.0.2/32 ! -i br-app -o br-app -p tcp -m tcp --dport 80 -j ACCEPT',
    '-A DOCKER ! -i br-app -o br-app -j DROP',
    '-A DOCKER-BRIDGE -o br-app -j DOCKER',
    '-A DOCKER-FORWARD -i br-app -j ACCEPT',
  ],
}

for (const [release, rules] of Object.entries(dockerRules))
  test(`a network of Docker ${release} with a custom bridge name is isolated`, async (t) => {
    const host = new FakeHost()
    host.kernel.set('net/ipv4/ip_forward', '1')
    host.filter = ['-P FORWARD DROP', '-N DOCKER-USER', ...rules]
    for (const name of ['br-app', 'br-lan']) host.addLink(name, 'bridge')
    await serve(t, host)
    t.true(host.table.includes('"mu*" oifname "br-app" counter drop'))
  })

test('a bridge that carries the external traffic of the host stays open', async (t) => {
  const host = new FakeHost()
  host.filter = ['-P FORWARD DROP', '-N DOCKER-USER', ...dockerRules['28']]
  host.addLink('br-app', 'bridge')
  host.links.setRoute({ dst: '0.0.0.0/0', gateway: '192.0.2.1', interface: 'br-app' })
  await serve(t, host)
  t.notRegex(host.table, /oifname "br-app"/)
  t.true(host.table.includes('oifname "br-*" oifname != "br-app" counter drop'))
})

test("libvirt's rules mark a network as isolated, but an administrator's rules do not", (t) => {
  const lines = [
    '-A DOCKER-USER -o br-lan -j DROP',
    '-A FORWARD -o br-dmz -j DROP',
    '-A LIBVIRT_FWI -d 192.168.122.0/24 -o virbr0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
    '-A LIBVIRT_FWI -o virbr0 -j REJECT --reject-with icmp-port-unreachable',
    '-A LIBVIRT_FWI -d 192.168.130.0/24 -o virbr1 -j ACCEPT',
    '-A LIBVIRT_FWI -o virbr1 -j REJECT --reject-with icmp-port-unreachable',
  ]
  t.deepEqual(closedInterfaces([{ command: 'iptables', lines }]), ['virbr0'])
})

/** The interfaces that MidoNet's rules accept in both directions. */
function accepted(rules: readonly string[]): readonly string[] {
  const names = rules.flatMap((rule) => / -i (\S+) .* midonet -j ACCEPT/.exec(rule)?.[1] ?? [])
  return names.filter((name) => rules.includes(accept('FORWARD', '-o', name)))
}

const dockerDefaults = ['docker0', 'docker_gwbridge', 'br-+']

test("MidoNet's DROP policy does not block the bridges that Docker filters with nftables", async (t) => {
  const host = new FakeHost()
  host.dockerBridges = ['docker0', 'br-0123456789ab', 'custom']
  await serve(t, host)
  t.is(host.filter[0], '-P FORWARD DROP')
  t.deepEqual(accepted(host.rules), ['mu+', ...dockerDefaults, 'custom'])
  // The exception is removed when Docker deletes the network.
  host.dockerBridges = ['docker0']
  await serve(t, host)
  t.deepEqual(accepted(host.rules), ['mu+', ...dockerDefaults])
})

test("the exceptions for Docker's bridges outlive MidoNet's networks, in both families", async (t) => {
  const host = new FakeHost()
  host.kernel.set('net/ipv6/conf/all/forwarding', '0')
  host.dockerBridges = ['docker0']
  const subnets6 = [{ subnet: 'fd00:1::/64', gateway: 'fd00:1::1/64' }]
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putNetwork(draft, 'dual', 'r2', '10.2.0.0/24', { subnets6 })
  })
  const gateway = openGateway(t, { store, hostId, ...host.access })
  await gateway.settled(store.revision)
  t.deepEqual(accepted(host.filter6), ['mu+', ...dockerDefaults])
  const remove = async (id: string) =>
    gateway.settled((await store.transact((draft) => draft.delete('network', id))).revision)
  await remove('dual')
  t.deepEqual(accepted(host.filter6), dockerDefaults)
  await remove('red')
  host.dockerBridges = ['docker0', 'later']
  await gateway.check()
  for (const rules of [host.rules, host.filter6])
    t.deepEqual(accepted(rules), [...dockerDefaults, 'later'])
  t.deepEqual(gateway.repairs(), [])
})

test("the host does not become a router for an interface that is named like Docker's bridges", async (t) => {
  const host = new FakeHost()
  host.dockerBridges = ['br-0123456789ab']
  host.links.createVeth({ name: 'br-lan', peerName: 'lan0', mtu: 1500 })
  await serve(t, host)
  t.deepEqual(accepted(host.rules), ['mu+', 'docker0', 'docker_gwbridge', 'br-0123456789ab'])
})

test("a table with Docker's chains gets no exception, because Docker relies on its policy", async (t) => {
  const host = new FakeHost()
  host.filter = ['-P FORWARD ACCEPT', '-N DOCKER']
  host.rules = ['-A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP']
  await serve(t, host)
  t.is(host.filter[0], '-P FORWARD DROP')
  t.deepEqual(accepted(host.rules), ['mu+'])
})

test('a foreign policy applies to everything but uplinks', async (t) => {
  const host = new FakeHost()
  host.kernel.set('net/ipv4/ip_forward', '1')
  host.filter = ['-P FORWARD DROP']
  host.dockerBridges = ['docker0']
  await serve(t, host)
  t.deepEqual(host.rules, managed)
})

test('the work for a long table grows linearly with its rules', async (t) => {
  const rules = Array.from({ length: 2_000 }, (_, n) => `-A FORWARD -p tcp --dport ${n} -j DROP`)
  let reads = 0
  const lines = new Proxy(['-P FORWARD ACCEPT', ...rules], {
    get(target, key) {
      reads++
      return Reflect.get(target, key)
    },
  })
  const users = { hasUplinks: true, closed: [], hasLookalikes: false }
  t.false(await openForward(new FakeHost().run, 4, [{ command: 'iptables', lines }], users))
  t.true(reads < 20 * rules.length, `${reads} reads`)
})

test('the text of a comment is not taken for an option', (t) => {
  const rule = tokenize(
    '-A X ! -i a -m comment --comment "b \\" -j DROP" -m comment --comment -j -g Y',
  )
  t.deepEqual(rule.target, { kind: 'goto', name: 'Y' })
  t.deepEqual(rule.matches[0], { option: '-i', value: 'a', isNegated: true })
  t.deepEqual(
    rule.matches.map(({ option }) => option),
    ['-i', '-m', '--comment', '-m', '--comment'],
  )
})

/** Starts a gateway whose iptables commands with the argument `lock.blocks` do not get the lock. */
async function serveWithLock(t: ExecutionContext, host: FakeHost, lock: { blocks: string }) {
  const stderr = 'Another app is currently holding the xtables lock.'
  const run: Run = async (command, args, input) =>
    args.includes(lock.blocks) ? { code: 4, stdout: '', stderr } : host.run(command, args, input)
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const gateway = openGateway(t, { store, hostId, ...host.access, run })
  return { gateway, settled: () => gateway.settled(store.revision) }
}

test('an isolated bridge stays closed while iptables cannot list its rules', async (t) => {
  const host = new FakeHost()
  host.addLink('custom', 'bridge')
  host.rules = ['-A DOCKER ! -i custom -o custom -j DROP']
  const lock = { blocks: 'nothing' }
  const { gateway, settled } = await serveWithLock(t, host, lock)
  await settled()
  lock.blocks = '-S'
  await gateway.check()
  t.regex(host.table, /"custom"/)
  t.true(gateway.hasFailed)
  t.like(await gateway.problems(), [{ code: 'gateway-failed' }])
  lock.blocks = 'nothing'
  await gateway.check()
  t.deepEqual(await gateway.problems(), [])
})

test('forwarding stays off while iptables cannot set the DROP policy', async (t) => {
  const host = new FakeHost()
  const { settled } = await serveWithLock(t, host, { blocks: '-P' })
  await t.throwsAsync(settled(), { message: /xtables lock/ })
  t.is(host.kernel.get('net/ipv4/ip_forward'), '0')
})
