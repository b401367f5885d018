/** Tests of the rendering and application of the nftables table. */
import test from 'ava'
import type { DesiredState, DesiredUplink } from '../../gateway/host/desired.ts'
import { Nftables, renderRuleset } from '../../gateway/host/nftables.ts'
import { FakeHost } from './fake.ts'

const uplink: DesiredUplink = {
  id: 'u1',
  router: 'quickstart',
  interface: 'mu00000000001',
  datapathInterface: 'mn00000000001',
  hostAddress: '169.254.1.1',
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

test('a nested subnet is omitted from a set', (t) => {
  const subnets = ['10.8.0.0/16', '10.8.5.0/24', '10.9.0.0/24'].map((subnet) => ({
    subnet,
    gateway: undefined,
  }))
  const text = renderRuleset({ uplinks: [{ ...uplink, subnets }], portMappings: [] }, alone)
  t.true(text.includes('ip saddr { 10.8.0.0/16, 10.9.0.0/24, 169.254.1.2/32 }'))
  t.notRegex(text, /10\.8\.5\.0/)
})

test('many subnets are guarded by a set', (t) => {
  const subnets = [1, 2, 3, 4].map((n) => ({ subnet: `10.${n}.0.0/24`, gateway: undefined }))
  const text = renderRuleset({ uplinks: [{ ...uplink, subnets }], portMappings: [] }, alone)
  const all = '10.1.0.0/24, 10.2.0.0/24, 10.3.0.0/24, 10.4.0.0/24, 169.254.1.2'
  t.true(text.includes(`ip saddr != { ${all} } counter drop`))
})

test('the rules for a new host connection do not grow with the number of routers', (t) => {
  const rulesInHooks = (count: number) => {
    const uplinks = Array.from({ length: count }, (_, n) => ({
      ...uplink,
      interface: `mu${String(n).padStart(11, '0')}`,
      routerAddress: `169.254.${n + 1}.2`,
      subnets: [{ subnet: `10.${n}.0.0/24`, gateway: `10.${n}.0.1` }],
    }))
    const others = { ...alone, closed: ['docker0'], closedSubnets: ['172.17.0.0/16'] }
    const chains = renderRuleset({ uplinks, portMappings: [] }, others).split('\tchain ')
    return chains.filter((text) => text.includes(' hook ')).map((text) => text.split('\n').length)
  }
  const one = rulesInHooks(1)
  t.is(one.length, 6)
  t.deepEqual(rulesInHooks(100), one)
})

test('the table guards, publishes, isolates and masquerades', (t) => {
  const text = renderRuleset(state, { ...alone, closed: ['docker0'] }).replace(
    /"[0-9a-f]{32}"/,
    '"digest"',
  )
  t.is(
    text,
    `table inet midonet {
	comment "digest"
	chain guard {
		type filter hook prerouting priority raw; policy accept;
		iifname vmap { "mu00000000001" : jump from_mu00000000001 }
	}
	chain from_mu00000000001 {
		ip saddr != 10.1.0.0/24 ip saddr != 10.2.0.0/24 ip saddr != 169.254.1.2 counter drop comment "not a source of quickstart"
		ip daddr 127.0.0.0/8 counter drop comment "container to loopback"
		meta nfproto ipv6 counter drop comment "no network has IPv6"
	}
	chain prerouting {
		type nat hook prerouting priority dstnat - 10; policy accept;
		iifname != "loopback0" ip daddr 127.0.0.0/8 return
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
		iifname "mu*" ct state established,related accept
		oifname "mu*" ct state established,related accept
		oifname "mu*" ct status dnat counter accept comment "published ports"
		oifname "mu*" counter drop comment "unpublished port"
		iifname "mu*" oifname { "docker0" } ct status dnat accept
		iifname "mu*" oifname { "docker0" } counter drop comment "networks of Docker"
		iifname "mu*" oifname "br-*" ct status dnat accept
		iifname "mu*" oifname "br-*" counter drop comment "new networks of Docker"
	}
	chain postrouting {
		type nat hook postrouting priority srcnat; policy accept;
		oifname vmap { "mu00000000001" : jump to_mu00000000001 }
		oifname != "mu*" ip saddr { 10.1.0.0/24, 10.2.0.0/24, 169.254.1.2/32 } counter masquerade comment "egress"
	}
	chain to_mu00000000001 {
		ip saddr 127.0.0.0/8 ip daddr 10.1.0.0/24 counter snat ip to 10.1.0.1 comment "host to quickstart"
		ip saddr 127.0.0.0/8 ip daddr 10.2.0.0/24 counter snat ip to 10.2.0.1 comment "host to quickstart"
		ip saddr 127.0.0.0/8 counter masquerade comment "host to quickstart"
		ct status dnat ip saddr { 10.1.0.0/24, 10.2.0.0/24 } ip daddr 10.1.0.0/24 counter snat ip to 10.1.0.1 comment "host to quickstart"
		ct status dnat ip saddr { 10.1.0.0/24, 10.2.0.0/24 } ip daddr 10.2.0.0/24 counter snat ip to 10.2.0.1 comment "host to quickstart"
		ct status dnat ip saddr { 10.1.0.0/24, 10.2.0.0/24 } counter masquerade comment "host to quickstart"
	}
}
`,
  )
})

test('a broadcast to a published UDP port is redirected to the host address on that LAN', (t) => {
  const lan = [{ interface: 'eth0', address: '192.0.2.1', broadcast: '192.0.2.255' }]
  const portMappings = state.portMappings.map((one) => ({ ...one, hostAddress: undefined }))
  const everywhere = { ...state, portMappings }
  const broadcasts = (text: string) => /iifname "eth0" .*(?= comment)/.exec(text)?.[0]
  t.is(
    broadcasts(renderRuleset(everywhere, { ...alone, lan })),
    'iifname "eth0" ip daddr { 192.0.2.255, 255.255.255.255 } udp dport { 5353 } ' +
      'ip daddr set 192.0.2.1 meta pkttype set host',
  )
  t.is(broadcasts(renderRuleset(state, { ...alone, lan })), undefined, 'published on one address')
})

test('the digest distinguishes rulesets', (t) => {
  const digest = (text: string) => /"([0-9a-f]{32})"/.exec(text)?.[1]
  t.is(digest(renderRuleset(state, alone)), digest(renderRuleset(state, alone)))
  t.not(
    digest(renderRuleset(state, alone)),
    digest(renderRuleset({ ...state, portMappings: [] }, alone)),
  )
})

test('a name cannot break out of its comment', (t) => {
  const evil = { ...uplink, router: 'a" ; flush ruleset ; #\n' }
  const text = renderRuleset({ uplinks: [evil], portMappings: [] }, alone)
  t.false(/["\n] ; flush/.test(text))
  t.true(text.includes('comment "host to a  flush ruleset  "'))
})

test('an unchanged table is adopted, and a changed table is rewritten', async (t) => {
  const host = new FakeHost()
  const text = renderRuleset(state, alone)
  await new Nftables(host.run).apply(text)
  host.commands.length = 0

  const later = new Nftables(host.run)
  await later.apply(text)
  t.false(host.commands.some((command) => command.includes('-f')))
  t.false(await later.repair())

  host.table = host.table.replace(/.*masquerade.*\n/, '')
  t.true(await later.repair())
  t.is(host.table, text)
})

test('a table that lacks a rule at startup is rewritten', async (t) => {
  const host = new FakeHost()
  const text = renderRuleset(state, alone)
  host.table = text.replace(/.*5353.*\n/, '')
  await new Nftables(host.run).apply(text)
  t.is(host.table, text)
})

test('a missing nft is an error only if a table is needed', async (t) => {
  const host = new FakeHost()
  host.missing.add('nft')
  const nftables = new Nftables(host.run)
  await nftables.apply(undefined)
  await t.throwsAsync(nftables.apply(renderRuleset(state, alone)), {
    code: 'COMMAND_MISSING',
    message: /install nftables/,
  })
})
