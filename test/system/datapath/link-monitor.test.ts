import { execFileSync } from 'node:child_process'
import { readlinkSync, writeFileSync } from 'node:fs'
import { basename } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import type { HostEvent, Links, RulesetEvent } from '../../../datapath/link.ts'
import {
  LinkMonitor,
  type LinkMonitorSettings,
  monitorLinks,
} from '../../../datapath/linux/link-monitor.ts'
import { NetlinkSocket } from '../../../datapath/linux/netlink.ts'
import { monitorRuleset } from '../../../datapath/linux/nftables-monitor.ts'
import { openLinks } from '../../../datapath/linux/rtnetlink.ts'
import { enterFreshNetwork } from '../../lab/datapath/tap-port.ts'
import { eventually } from '../../wait.ts'

function ip(...commands: readonly string[]): void {
  execFileSync('ip', ['-batch', '-'], { input: `${commands.join('\n')}\n` })
}

function start(t: ExecutionContext, options?: LinkMonitorSettings) {
  enterFreshNetwork()
  const [links, kernel] = [monitorLinks(options), openLinks()]
  const events: HostEvent[] = []
  links.watch((more) => events.push(...more))
  t.teardown(() => {
    links.close()
    kernel.close()
  })
  return { links, kernel, events }
}

/** The carrier is left out, because the kernel reports its changes later. */
function contents(links: Links) {
  return {
    links: links
      .list()
      .map(({ carrier: _carrier, ...link }) => link)
      .toSorted((a, b) => a.index - b.index),
    addresses: links.addresses(),
    routes: links.routes(),
  }
}

test.serial('the monitored table equals the kernel right after each change', (t) => {
  const { links, kernel } = start(t)
  const other = `midonet-monitor-${process.pid}`
  ip(`netns add ${other}`)
  t.teardown(() => ip(`netns delete ${other}`))
  const thread = basename(readlinkSync('/proc/thread-self'))
  const steps = [
    'link add a0 type veth peer name a1',
    'link set a0 mtu 1300 address 02:00:00:00:00:09',
    'link set a0 name b0',
    'link set b0 up',
    'address add 10.9.0.1/24 dev b0',
    'route add 10.8.0.0/16 via 10.9.0.2',
    'link set b0 down',
    'link set b0 up',
    'route add 10.8.0.0/16 via 10.9.0.2',
    'route replace blackhole 10.8.0.0/16',
    'address delete 10.9.0.1/24 dev b0',
    'link add br0 type bridge',
    'link set b0 master br0',
    'link set b0 nomaster',
    `link set a1 netns ${other}`,
    `link add c0 type veth peer name c1 netns ${other}`,
    `netns exec ${other} ip link set a1 netns ${thread}`,
    'link delete b0',
  ]
  for (const step of steps) {
    ip(step)
    t.deepEqual(contents(links), contents(kernel), step)
  }
  t.is(links.find('a0'), undefined)
})

/** Makes changes in the middle of a dump: after the pending notifications were applied, and before the next are. */
class Interrupted extends LinkMonitor {
  before: string[] = []
  after: string[] = []

  protected override nameOf() {
    ip(...this.before.splice(0))
    const nameOf = super.nameOf()
    return (index: number) => {
      if (this.after.length > 0) ip(...this.after.splice(0))
      return nameOf(index)
    }
  }
}

for (const [dump, address, route] of [
  ['addresses', '10.9.0.1/24', '10.8.0.0/16'],
  ['routes', '10.9.0.1/24', '10.8.0.0/16'],
  ['addresses6', 'fd09::1/64 nodad', 'fd08::/64'],
  ['routes6', 'fd09::1/64 nodad', 'fd08::/64'],
] as const)
  test.serial(`${dump}() survives a link that appears during its dump`, (t) => {
    const { kernel } = start(t)
    writeFileSync('/proc/sys/net/ipv6/conf/default/disable_ipv6', '0')
    const links = new Interrupted({})
    t.teardown(() => links.close())
    links.before = [
      'link add a0 type veth peer name a1',
      'link set a0 up',
      `address add ${address} dev a0`,
    ]
    links.after = [`route add ${route} dev a0`]
    t.true(links[dump]().some((entry) => entry.interface === 'a0'))
    t.deepEqual(links[dump](), kernel[dump](), 'a dump that missed a change is not kept')
  })

test.serial('changes by another process arrive as events without a read', async (t) => {
  const { events } = start(t)
  ip('link add a0 up type veth peer name a1', 'address add 10.9.0.1/24 dev a0')
  ip('route add 10.8.0.0/16 via 10.9.0.2', 'route delete 10.8.0.0/16')
  writeFileSync('/proc/sys/net/ipv4/conf/a0/rp_filter', '1')
  ip('link delete a0')
  const route = { dst: '10.8.0.0/16', gateway: '10.9.0.2', interface: 'a0' }
  await eventually(
    t,
    () =>
      events.flatMap((event) => (event.kind === 'link' && !event.link ? [event.before?.name] : [])),
    ['a0', 'a1'],
  )
  const expected: readonly HostEvent[] = [
    { kind: 'address', interface: 'a0', cidr: '10.9.0.1/24', isRemoved: false },
    { kind: 'route', route, isRemoved: false },
    { kind: 'route', route, isRemoved: true },
    { kind: 'setting', interface: 'a0' },
  ]
  for (const event of expected)
    t.true(events.some((received) => isDeepStrictEqual(received, event)))
})

test.serial('the table is read again after lost events, and later events arrive', async (t) => {
  const { links, kernel, events } = start(t, { waitingSize: 4096 })
  ip('link add gone0 type veth peer name gone1')
  ip(...Array.from({ length: 20 }, (_, n) => `link add a${n} type veth peer name b${n}`))
  ip('link delete gone0')
  await eventually(t, () => events.some(({ kind }) => kind === 'lost'), true)
  t.deepEqual(contents(links), contents(kernel))
  ip('link set a3 mtu 1234')
  await eventually(
    t,
    () => events.some((event) => event.kind === 'link' && event.link?.mtu === 1234),
    true,
  )
})

test.serial('reads make no request while nothing changes, and never list links', (t) => {
  const { links, kernel } = start(t)
  const { dump } = NetlinkSocket.prototype
  const dumps: string[] = []
  NetlinkSocket.prototype.dump = function (name, ...rest) {
    dumps.push(name)
    return dump.call(this, name, ...rest)
  }
  t.teardown(() => {
    NetlinkSocket.prototype.dump = dump
  })
  ip('link add a0 type veth peer name a1', 'address add 10.9.0.1/24 dev a0')
  for (let round = 0; round < 3; round++) contents(links)
  t.deepEqual(dumps, ['list addresses', 'list routes'])
  t.deepEqual(kernel.addresses(), [{ interface: 'a0', cidr: '10.9.0.1/24' }])
  t.false(dumps.includes('list links'))
})

test.serial('a closed monitor takes no events from the next one', async (t) => {
  enterFreshNetwork()
  const closed = monitorLinks()
  closed.watch(() => {})
  ip('link add a0 type veth peer name a1')
  closed.deliver()
  closed.close()
  // The next monitor gets the same descriptors.
  const { events } = start(t)
  ip('link add b0 type veth peer name b1')
  closed.deliver()
  await eventually(t, () => events.some((event) => event.kind === 'link'), true)
})

test.serial('an nftables transaction is one event with its tables', async (t) => {
  enterFreshNetwork()
  const events: RulesetEvent[] = []
  const monitor = monitorRuleset((event) => events.push(event))
  t.teardown(() => monitor.close())
  const nft = (input: string) => execFileSync('nft', ['-f', '-'], { input })
  nft('add table inet one\nadd table ip two\nadd chain ip two input\n')
  nft('add rule ip two input accept\n')
  await eventually(t, () => events.map((event) => event.kind === 'commit' && [...event.tables]), [
    ['inet one', 'ip two'],
    ['ip two'],
  ])
})

test.serial('a listener that throws does not keep the events from the others', (t) => {
  const { links, kernel } = start(t, { isPolled: true })
  const received: HostEvent[] = []
  links.watch(() => {
    throw new Error('a bug')
  })
  links.watch((events) => received.push(...events))
  kernel.setUp('lo')
  kernel.setMtu('lo', 2000)
  t.throws(() => links.deliver(), { message: 'a bug' })
  t.true(received.some((event) => event.kind === 'link' && event.link?.mtu === 2000))
})
