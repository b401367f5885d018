/** The English text of trace steps. */
import { type Names, replaceIds } from '../../names/names.ts'
import { reasonText } from './reason.ts'
import type { FloodedTraffic, TracedTuple, TraceStep } from './step.ts'

type Resolve = (id: string) => string
type StepOf<Code extends TraceStep['code']> = TraceStep & { readonly code: Code }
type Renderers = { [Code in TraceStep['code']]: (step: StepOf<Code>, name: Resolve) => string }

const floodedTraffic: Readonly<Record<FloodedTraffic, string>> = {
  broadcast: 'broadcast',
  multicast: 'multicast',
  'unknown-unicast': 'unknown unicast',
  'unknown-arp': 'ARP request for an unknown address',
  'gratuitous-arp': 'gratuitous ARP',
}

const renderers: Renderers = {
  enter: ({ port, device }, name) => `port ${name(port)}: enters ${device}`,
  link: ({ port, peer }, name) => `port ${name(port)}: linked to port ${name(peer)}`,
  output: ({ port, vport }, name) => `port ${name(port)}: output to vport ${vport}`,
  'mirror-output': ({ port, vport }, name) =>
    `port ${name(port)}: mirrored copy output to vport ${vport}`,
  'to-daemon': ({ port, vport }, name) =>
    `port ${name(port)}: output to the routing daemon on vport ${vport}`,
  'from-daemon': ({ port }, name) => `port ${name(port)}: received from the routing daemon`,
  'dns-query': ({ port }, name) => `port ${name(port)}: query for the DNS proxy`,
  'metadata-request': ({ port }, name) => `port ${name(port)}: request for the metadata proxy`,
  'redirect-in': ({ port }, name) => `redirected to the ingress of port ${name(port)}`,
  'redirect-out': ({ port }, name) => `redirected to the egress of port ${name(port)}`,
  'redirect-skipped': ({ port }, name) => `redirect skipped: port ${name(port)} is not active`,
  dscp: ({ port, dscp }, name) => `port ${name(port)}: marked with DSCP ${dscp}`,
  'tunnel-output': ({ port, host, key, isEncrypted }, name) =>
    `port ${name(port)}: tunneled to host ${name(host)} with key ${key}` +
    (isEncrypted ? ', encrypted by WireGuard' : ''),
  'tunnel-input': ({ port, host, key }, name) =>
    `received from host ${name(host)} with tunnel key ${key} for port ${name(port)}`,
  'vtep-output': ({ port, address, vni }, name) =>
    `port ${name(port)}: tunneled to VTEP ${address} with VNI ${vni}`,
  'vtep-input': ({ address, vni }) => `received from VTEP ${address} with VNI ${vni}`,

  'mac-lookup': ({ bridge, port }, name) =>
    `bridge ${name(bridge.name)}: destination MAC is on port ${name(port)}`,
  flood: ({ bridge, traffic }, name) =>
    `bridge ${name(bridge.name)}: ${floodedTraffic[traffic]} is flooded to all ports`,
  'flood-remote-port': ({ bridge, host, port }, name) =>
    `bridge ${name(bridge.name)}: flooded to port ${name(port)} on host ${name(host)}`,
  'flood-remote-host': ({ bridge, host }, name) =>
    `bridge ${name(bridge.name)}: flooded to all ports on host ${name(host)}`,
  'flood-input': ({ bridge, host }, name) =>
    `received from host ${name(host)} for all local ports of bridge ${name(bridge.name)}`,
  'flood-trunks': ({ bridge }, name) =>
    `bridge ${name(bridge.name)}: spanning tree frame is flooded to the other trunks`,
  vlan: ({ bridge, vlan }, name) => `bridge ${name(bridge.name)}: tagged with VLAN ${vlan}`,
  'stale-mac': ({ bridge }, name) =>
    `bridge ${name(bridge.name)}: stale destination MAC is replaced with the current one`,
  'proxy-arp': ({ bridge }, name) =>
    `bridge ${name(bridge.name)}: replies to the ARP request from its address table`,
  'dhcp-server-arp': ({ bridge }, name) =>
    `bridge ${name(bridge.name)}: replies to the ARP request for its DHCP server`,
  'dhcp-unknown-client': ({ bridge }, name) =>
    `bridge ${name(bridge.name)}: no DHCP host matches the source MAC address`,

  route: ({ router, route, port }, name) =>
    `router ${name(router.name)}: route ${name(route)} via port ${name(port)}`,
  'connected-route': ({ router, port }, name) =>
    `router ${name(router.name)}: connected route via port ${name(port)}`,
  'return-path': ({ router, port }, name) =>
    `router ${name(router.name)}: reply returns via port ${name(port)}, which received the request`,
  fragment: ({ router, mtu }, name) => `router ${name(router.name)}: fragmented to fit MTU ${mtu}`,
  'router-arp': ({ router }, name) =>
    `router ${name(router.name)}: replies to the ARP request for its address`,
  'await-arp': ({ router }, name) =>
    `router ${name(router.name)}: waiting for an ARP reply from the next hop`,
  'await-neighbor': ({ router }, name) =>
    `router ${name(router.name)}: waiting for a neighbor advertisement from the next hop`,

  'rule-match': ({ chain, rule, action }, name) =>
    `chain ${name(chain.name)}: rule ${name(rule)}: ${action}`,
  'observe-only': ({ chain }, name) => `allowed: chain ${name(chain.name)} is in observe mode`,
  mirror: ({ mirror }, name) => `mirror ${name(mirror.name)}: packet is copied`,
  'balance-new': ({ vip, member }, name) =>
    `VIP ${name(vip.name)}: new connection assigned to member ${name(member)}`,
  'balance-existing': ({ member }, name) => `existing connection to member ${name(member)}`,
  'balance-reply': () => 'reply from a pool member',
  'path-mtu': ({ host, mtu }, name) => `host ${name(host)}: path MTU is ${mtu}`,
  meter: () => "subject to the port's rate limit",
  'replies-only': () => 'allowed only as a reply to a tracked connection',
  'ct-lookup': () => 'the datapath looks up the connection and recirculates the packet',
  'ct-commit': () => 'the datapath commits the connection and recirculates the packet',
  'ct-stale': () => "the connection's NAT target is no longer valid, so a new target is selected",
  'state-in-agent': () => 'tracked in the agent: each new connection causes an upcall',
  'nat-in-datapath': () => 'translated in the kernel',
  'balanced-in-datapath': () => 'balanced in the kernel',
  drop: ({ reason }) => `dropped: ${reasonText(reason)}`,
  local: ({ reason }) => reasonText(reason),

  'learn-mac': ({ port }, name) => `would learn the source MAC address on port ${name(port)}`,
  'change-mac': ({ port }, name) => `would update the MAC address of port ${name(port)}`,
  'learn-neighbor': ({ port }, name) => `would learn the neighbor on port ${name(port)}`,
  'learn-address': ({ bridge }, name) =>
    `would learn the source IP address on bridge ${name(bridge.name)}`,
  'send-echo-reply': ({ port }, name) => `would send an echo reply from port ${name(port)}`,
  'send-rejection': ({ port }, name) =>
    `would send a TCP reset or ICMP error from port ${name(port)}`,
  'send-neighbor-advertisement': ({ port }, name) =>
    `would send a neighbor advertisement from port ${name(port)}`,
  'send-router-advertisement': ({ port }, name) =>
    `would send a router advertisement from port ${name(port)}`,
  'send-icmp-error': ({ port, type, icmpCode }, name) =>
    `would send ICMP type ${type} code ${icmpCode} from port ${name(port)}`,
  'send-icmpv6-error': ({ port, type, icmpCode }, name) =>
    `would send ICMPv6 type ${type} code ${icmpCode} from port ${name(port)}`,
  'send-dhcp-reply': ({ address }) => `would send a DHCP reply with address ${address}`,
  'add-connection': ({ original, reply }) =>
    `would track connection ${tupleText(original)}, reply ${tupleText(reply)}`,
  'delete-connection': () => 'would delete the connection from the datapath',
  'track-fragments': () => 'would track the datagram for its later fragments',
  'request-snat-ports': ({ held }) => `would request more SNAT ports; this host has ${held}`,
  'member-healthy': ({ member }, name) => `would mark member ${name(member)} as healthy`,
  'add-affinity': ({ client, member }, name) =>
    `would pin client ${client} to member ${name(member)}`,
}

/** Returns the text of a step. With `names`, ids are replaced with names or abbreviated. */
export function stepText<Code extends TraceStep['code']>(
  step: StepOf<Code>,
  names?: Names,
): string {
  const render: Renderers[Code] = renderers[step.code]
  return render(step, (id) => (names === undefined ? id : replaceIds(id, names)))
}

function tupleText({ src, srcPort, dst, dstPort }: TracedTuple): string {
  return `${src}:${srcPort} > ${dst}:${dstPort}`
}
