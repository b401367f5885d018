/** Tests of the rendering and application of the nftables table. */
import { createHash } from 'node:crypto'
import test from 'ava'
import type { DesiredState, DesiredUplink } from '../../gateway/host/desired.ts'
import { FirewallMonitor } from '../../gateway/host/firewall-monitor.ts'
import { renderRuleset } from '../../gateway/host/nftables.ts'
import { formatRuleset, Nftables, type Ruleset } from '../../gateway/host/table.ts'
import { blockOf, formatBlock } from '../../topology/cidr.ts'
import { FakeHost } from './fake.ts'

const uplink: DesiredUplink = {
  id: 'u1',
  router: 'quickstart',
  interface: 'mu00000000001',
  datapathInterface: 'mn00000000001',
  hostAddress: '169.254.1.1',
  gateways: [],
  hostCidr: '169.254.1.1/30',
  hostMac: '02:00:00:00:00:01',
  routerAddress: '169.254.1.2',
  mtu: 1500,
  routedAddresses: { subnets: ['10.1.0.0/24', '10.2.0.0/24'], overrides: [] },
  subnets: [
    { subnet: '10.1.0.0/24', gateway: '10.1.0.1' },
    { subnet: '10.2.0.0/24', gateway: '10.2.0.1' },
  ],
  routes: [],
  isShared: false,
  hairpin: ['10.1.0.0/24', '10.2.0.0/24'],
}
const alone = { closed: [], lan: [] }
const state: DesiredState = {
  uplinks: [uplink],
  portMappings: [
    {
      endpoint: '0123456789abcdef',
      interface: 'mu00000000001',
      protocol: 'udp',
      hostAddress: '127.0.0.1',
      hostPort: 5353,
      address: '10.1.0.5',
      port: 53,
    },
    {
      endpoint: '0123456789abcdef',
      interface: 'mu00000000001',
      protocol: 'tcp',
      hostAddress: undefined,
      hostPort: 8080,
      address: '10.1.0.5',
      port: 80,
    },
  ],
}

const render = (...inputs: Parameters<typeof renderRuleset>) =>
  formatRuleset(renderRuleset(...inputs))

function openTable({ monitorRuleset, settings, run }: FakeHost): Nftables {
  return new Nftables(run, new FirewallMonitor(monitorRuleset, settings, run).countOwnCommits)
}

test('a nested subnet is omitted from a set', (t) => {
  const subnets = ['10.8.0.0/16', '10.8.5.0/24', '10.9.0.0/24'].map((subnet) => ({
    subnet,
    gateway: undefined,
  }))
  const text = render({ uplinks: [{ ...uplink, subnets }], portMappings: [] }, alone)
  t.deepEqual(text.match(/(?<=ip saddr )\S+(?= ip daddr != 127)/g), [
    '10.8.0.0/16',
    '10.9.0.0/24',
    '169.254.1.2',
  ])
  t.notRegex(text, /10\.8\.5\.0/)
})

test('many subnets are guarded by a set', (t) => {
  const subnets = [1, 2, 3, 4].map((n) => ({ subnet: `10.${n}.0.0/24`, gateway: undefined }))
  const text = render({ uplinks: [{ ...uplink, subnets }], portMappings: [] }, alone)
  const all = '10.1.0.0/24, 10.2.0.0/24, 10.3.0.0/24, 10.4.0.0/24, 169.254.1.2'
  t.true(text.includes(`ip saddr { ${all} } ip daddr != 127.0.0.0/8 accept`))
})

/** Returns the most rules that a packet can pass from a chain on, and the most chains that it can nest. */
function longestPath(ruleset: Ruleset, name: string): { rules: number; depth: number } {
  const rules = (ruleset.get(name) ?? '').split('\n')
  const below = rules.flatMap((rule) => /(?:goto|jump) (\S+)$/.exec(rule)?.[1] ?? [])
  const paths = below.map((next) => longestPath(ruleset, next))
  return {
    rules: rules.length + Math.max(0, ...paths.map((path) => path.rules)),
    depth: 1 + Math.max(0, ...paths.map(({ depth }) => depth)),
  }
}

test('a packet passes few rules, however many routers and ports there are', (t) => {
  const uplinks = Array.from({ length: 2_000 }, (_, n) => ({
    ...uplink,
    interface: `mu${createHash('sha256').update(String(n)).digest('hex').slice(0, 11)}`,
    routerAddress: `169.254.${1 + (n >> 6)}.${4 * (n & 63) + 2}`,
    subnets: [{ subnet: `10.${n >> 8}.${n & 255}.0/24`, gateway: `10.${n >> 8}.${n & 255}.1` }],
  }))
  const portMappings = Array.from({ length: 20_000 }, (_, n) =>
    state.portMappings.map((mapping) => ({
      ...mapping,
      hostAddress: undefined,
      hostPort: 1 + 3 * n,
    })),
  ).flat()
  const lan = [{ interface: 'eth0', address: '192.0.2.1', broadcast: '192.0.2.255' }]
  const others = { closed: ['docker0'], closedSubnets: ['172.17.0.0/16'], lan }
  const ruleset = renderRuleset({ uplinks, portMappings }, others)
  for (const hook of ['guard', 'prerouting', 'output', 'neighbors', 'postrouting']) {
    const { rules } = longestPath(ruleset, hook)
    t.true(rules < 80, `${hook}: ${rules}`)
  }
})

test('subnets that share ever longer prefixes stay within the nesting limit of the kernel', (t) => {
  const subnets = Array.from({ length: 128 }, (_, bit) => ({
    subnet: formatBlock(blockOf(128, 1n << BigInt(bit), 128)),
    gateway: undefined,
  }))
  const ruleset = renderRuleset({ uplinks: [{ ...uplink, subnets }], portMappings: [] }, alone)
  t.true(longestPath(ruleset, 'postrouting').depth <= 16)
  t.is(formatRuleset(ruleset).match(/ip6 saddr \S+ counter masquerade/g)?.length, 128)
})

test('the table guards, publishes, isolates and masquerades', (t) => {
  t.is(
    render(state, { ...alone, closed: ['docker0'] }),
    `table inet midonet {
	chain guard {
		type filter hook prerouting priority raw; policy accept;
		iifname "mu*" jump from
	}
	chain from {
		iifname "mu00000000001" goto from_mu00000000001
	}
	chain prerouting {
		type nat hook prerouting priority dstnat - 10; policy accept;
		ip daddr 127.0.0.0/8 iifname != "loopback0" return
		fib daddr type local jump publish
	}
	chain output {
		type nat hook output priority -110; policy accept;
		ip6 daddr ::1 return
		fib daddr type local jump publish
	}
	chain publish {
		ip daddr 127.0.0.1 udp dport 5353 counter dnat ip to 10.1.0.5:53 comment "endpoint 0123456789ab"
		meta nfproto ipv4 tcp dport 8080 counter dnat ip to 10.1.0.5:80 comment "endpoint 0123456789ab"
	}
	chain forward {
		type filter hook forward priority filter; policy accept;
		ct state established,related accept
		oifname "mu*" ct status dnat counter accept comment "published ports"
		oifname "mu*" counter drop comment "unpublished port"
		iifname "mu*" oifname "docker0" ct status dnat accept
		iifname "mu*" oifname "docker0" counter drop comment "networks of Docker"
		iifname "mu*" oifname "br-*" ct status dnat accept
		iifname "mu*" oifname "br-*" counter drop comment "new networks of Docker"
	}
	chain postrouting {
		type nat hook postrouting priority srcnat; policy accept;
		oifname "mu*" goto to
		goto egress
	}
	chain to {
		oifname "mu00000000001" goto to_mu00000000001
	}
	chain egress {
		ip saddr 10.1.0.0/24 counter masquerade comment "egress"
		ip saddr 10.2.0.0/24 counter masquerade comment "egress"
		ip saddr 169.254.1.2 counter masquerade comment "egress"
	}
	chain from_mu00000000001 {
		ip saddr 10.1.0.0/24 ip daddr != 127.0.0.0/8 accept
		ip saddr 10.2.0.0/24 ip daddr != 127.0.0.0/8 accept
		ip saddr 169.254.1.2 ip daddr != 127.0.0.0/8 accept
		ip daddr 127.0.0.0/8 counter drop comment "container to loopback"
		meta nfproto ipv4 counter drop comment "not a source of quickstart"
		meta nfproto ipv6 counter drop comment "no network has IPv6"
	}
	chain to_mu00000000001 {
		ip saddr 127.0.0.0/8 goto snat_to_mu00000000001
		ct status dnat ip saddr { 10.1.0.0/24, 10.2.0.0/24 } goto snat_to_mu00000000001
	}
	chain snat_to_mu00000000001 {
		ip daddr 10.1.0.0/24 counter snat ip to 10.1.0.1 comment "host to quickstart"
		ip daddr 10.2.0.0/24 counter snat ip to 10.2.0.1 comment "host to quickstart"
		counter masquerade comment "host to quickstart"
	}
}
`,
  )
})

test('a broadcast to a published UDP port is redirected to the host address on that LAN', (t) => {
  const lan = [{ interface: 'eth0', address: '192.0.2.1', broadcast: '192.0.2.255' }]
  const portMappings = state.portMappings.map((mapping) => ({ ...mapping, hostAddress: undefined }))
  const everywhere = { ...state, portMappings }
  const ruleset = renderRuleset(everywhere, { ...alone, lan })
  const match = 'iifname "eth0" ip daddr { 192.0.2.255, 255.255.255.255 }'
  t.true(ruleset.get('guard')?.includes(`${match} jump broadcast\n`))
  t.is(ruleset.get('broadcast'), 'udp dport 5353 goto broadcast_to_host\n')
  t.true(
    ruleset
      .get('broadcast_to_host')
      ?.startsWith(`${match} ip daddr set 192.0.2.1 meta pkttype set host`),
  )
  t.notRegex(render(state, { ...alone, lan }), /broadcast/, 'published on one address')
})

test('a name cannot break out of its comment', (t) => {
  const evil = { ...uplink, router: 'a" ; flush ruleset ; #\n' }
  const text = render({ uplinks: [evil], portMappings: [] }, alone)
  t.false(/["\n] ; flush/.test(text))
  t.true(text.includes('comment "host to a  flush ruleset  "'))
})

test('an unchanged table is adopted, and a changed table is restored', async (t) => {
  const host = new FakeHost()
  const ruleset = renderRuleset(state, alone)
  await openTable(host).apply(ruleset)
  host.commands.length = 0

  const later = openTable(host)
  t.false(await later.apply(ruleset))
  t.false(await later.apply(ruleset))
  t.deepEqual(host.commands, ['nft -s list table inet midonet'])

  host.table = host.table.replace(/.*masquerade.*\n/, '')
  t.true(await later.apply(ruleset))
  t.is(host.table, formatRuleset(ruleset))
})

test('a table that lacks a rule at startup, or is from an earlier release, is rewritten', async (t) => {
  const host = new FakeHost()
  const text = render(state, alone)
  for (const found of [text.replace(/.*5353.*\n/, ''), text.replace('\n', '\n\tcomment "a1"\n')]) {
    host.table = found
    await openTable(host).apply(renderRuleset(state, alone))
    t.is(host.table, text)
  }
})

test('a missing nft is an error only if a table is needed', async (t) => {
  const host = new FakeHost()
  host.missing.add('nft')
  const nftables = openTable(host)
  await nftables.apply(new Map())
  await t.throwsAsync(nftables.apply(renderRuleset(state, alone)), {
    code: 'COMMAND_MISSING',
    message: /install nftables/,
  })
})
