/**
 * The reasons for which a packet is dropped or handled by the agent.
 *
 * The packet path passes only a reason's code, which is a constant string and needs no allocation. Codes
 * appear in the API and must not change.
 */
import { containerOptionNames } from '../../names/option-names.ts'

interface ReasonEntry {
  /** The description for people. */
  readonly text: string
  /**
   * The key of the reason in the `drops` counters of the status, which programs depend on. It defaults to
   * `text`, so set it to the old wording before you change a text.
   */
  readonly label?: string
}

const toAllow = `to allow it, set ${containerOptionNames.allowedAddresses}`

const dropReasons = {
  // Ports and bridges
  'port-down': { text: 'the port is administratively down', label: 'port is down' },
  'port-unbound': {
    text: 'the port is not bound to an interface',
    label: 'port is not plugged in',
  },
  'port-no-interface': {
    text: "the port's interface does not exist on this host",
    label: 'port has no interface on this host',
  },
  'vport-unbound': { text: 'no port is bound to the vport' },
  'no-egress-port': { text: 'there is no egress port', label: 'no port to send it to' },
  'bridge-down': { text: 'the bridge is administratively down', label: 'bridge is down' },
  'multicast-source': {
    text: 'the source MAC address is a multicast address',
    label: 'source is a group address',
  },
  'same-port': {
    text: 'the destination MAC address is on the ingress port',
    label: 'destination is behind the ingress port',
  },
  'link-local-frame': {
    text: 'bridges do not forward link-local control frames',
    label: 'frame is for the link alone',
  },
  'tagged-on-access-port': {
    text: 'an access port does not accept VLAN-tagged frames',
    label: 'access port of VLAN {vlan} takes no VLAN-tagged frames',
  },
  'device-loop': {
    text: 'forwarding loop: the packet crossed too many devices',
    label: 'more than 12 devices: a loop',
  },
  'icmp-copies-differ': {
    text: 'copies of the ICMP message would need different payload translations',
    label: 'copies of an ICMP message would differ inside',
  },

  // Port security
  'vm-tagged': {
    text: 'port security: VLAN-tagged frames are not allowed',
    label: 'port security: the frame is tagged',
  },
  'vm-spoofed-mac': { text: 'port security: the source MAC address is not allowed' },
  'vm-spoofed-address': { text: 'port security: the source address is not allowed' },
  'vm-rogue-server': {
    text: 'port security: this port may not act as a router or DHCP server',
    label: 'port security: a machine may not configure others',
  },
  'vm-hidden-source': {
    text: 'port security: VLAN tags or extension headers hide the source',
    label: 'port security: extension headers hide what it is',
  },
  'container-spoofed-mac': {
    text: `port security: the source MAC address is not allowed; ${toAllow}=MAC`,
  },
  'container-spoofed-address': {
    text: `port security: the source address is not allowed; ${toAllow}=ADDRESS`,
  },
  'container-no-return-route': {
    text: `port security: there is no route back to the source address; ${toAllow}=ADDRESS`,
  },
  'container-rogue-server': {
    text: `port security: this port may not act as a router or DHCP server; ${toAllow}=any`,
  },
  'container-hidden-source': {
    text: `port security: VLAN tags or extension headers hide the source; ${toAllow}=any`,
  },
  'source-is-receiver': { text: 'the source address is that of the receiver' },
  'internal-network': { text: 'an internal network has no egress' },
  'icc-disabled': { text: 'enable_icc=false denies traffic between containers' },

  // Chains
  'rule-drop': { text: 'denied by a drop rule', label: 'a rule drops it' },
  'rule-reject': { text: 'denied by a reject rule', label: 'a rule rejects it' },
  'rule-observed': {
    text: 'would be denied by a rule in observe mode',
    label: 'a rule would refuse it',
  },
  'not-a-reply': {
    text: 'not a reply to a tracked connection',
    label: 'no answer to a tracked connection',
  },
  'hidden-fields': {
    text: 'VLAN tags, fragments or extension headers hide fields that rules match',
    label: 'extension headers hide what rules ask for',
  },
  'server-name': { text: 'no entry of the egress list allows the TLS server name' },
  'tls-segment': {
    text: 'the segment does not fit a connection whose TLS server name is being checked',
  },
  'tls-limit': { text: 'the container has too many connections whose TLS server name is checked' },
  'jump-depth': { text: 'chain jumps are nested too deeply', label: 'chains jump too deep' },
  'rule-limit': {
    text: 'the limit on rules evaluated per packet was exceeded',
    label: 'more rules than a packet may be compared with',
  },
  'redirect-port-inactive': {
    text: 'the target port of the redirect rule is not active',
    label: 'the port of a redirection leads nowhere',
  },
  'redirect-double-tag': {
    text: 'the redirect rule would add a second VLAN tag',
    label: 'a redirection would tag a tagged frame',
  },

  // NAT and connection tracking
  'nat-ports-exhausted': {
    text: 'no source port is available for NAT',
    label: 'no free port to translate to',
  },
  'flow-state-full': { text: 'the flow state table is full', label: 'flow state is full' },
  'ct-invalid': {
    text: 'invalid connection state: the packet neither opens nor belongs to a connection',
    label: 'it belongs to no connection, and begins none',
  },
  'ct-wrong-direction': {
    text: 'the connection was translated in the opposite direction',
    label: 'a connection of the other way',
  },
  'unknown-connection': {
    text: 'the SNAT address has no matching connection',
    label: 'no such connection',
  },
  'first-fragment-missing': {
    text: 'the first fragment of the datagram was not seen',
    label: 'the first fragment of the datagram has not passed',
  },
  'nptv6-untranslatable': {
    text: 'NPTv6 (RFC 6296) cannot translate the address checksum-neutrally',
    label: 'address cannot be translated: RFC 6296 has no room for its checksum',
  },
  'waypoints-exhausted': {
    text: 'too many recirculation IDs are in use',
    label: 'too many ways through translations at once',
  },
  'path-changed': {
    text: 'the path changed during recirculation',
    label: 'its way has changed while the datapath looked for its connection',
  },
  'uplink-changed': {
    text: 'the uplink changed during recirculation',
    label: 'the uplink has changed',
  },

  // Load balancing
  'no-healthy-member': {
    text: 'no healthy member in the pool',
    label: 'no member of the pool may have it',
  },
  'balancer-fragment': {
    text: 'fragments cannot be load-balanced',
    label: 'a fragment cannot be balanced',
  },
  'balancer-not-ipv4': {
    text: 'the datapath balances only IPv4',
    label: 'only IPv4 is balanced',
  },
  'balancer-changed': {
    text: 'the load balancer changed during recirculation',
    label: 'the balancer has changed',
  },
  'vip-deleted': { text: 'the VIP was deleted during recirculation', label: 'the VIP is gone' },

  // Routers
  'router-down': { text: 'the router is administratively down', label: 'router is down' },
  'router-port-down': {
    text: 'the router port is administratively down',
    label: 'router port is down',
  },
  'router-or-port-down': {
    text: 'the router or its port is administratively down',
    label: 'router or its port is down',
  },
  'router-tagged': {
    text: 'routers do not accept VLAN-tagged frames',
    label: 'router takes no VLAN-tagged frames',
  },
  'router-broadcast': {
    text: 'routers accept no broadcasts except ARP',
    label: 'router takes no broadcasts but ARP',
  },
  'router-not-ip': { text: 'routers forward only IP packets', label: 'router forwards IP only' },
  'other-mac': {
    text: "the destination MAC address is not the router's",
    label: 'frame is for another MAC address',
  },
  'arp-other-target': {
    text: 'the ARP target is not an address of this router',
    label: 'ARP is not for this router',
  },
  'arp-off-link': {
    text: 'the ARP sender is not in a subnet of the port',
    label: 'ARP sender is outside the link',
  },
  'martian-source': {
    text: 'the source address is not routable',
    label: 'source address cannot be routed',
  },
  'martian-destination': {
    text: 'the destination address is not routable',
    label: 'destination address cannot be routed',
  },
  'no-route': { text: 'no route' },
  'blackhole-route': { text: 'blackhole route' },
  'reject-route': { text: 'reject route' },
  'route-without-port': { text: 'the route has no egress port', label: 'route has no port' },
  'ttl-exceeded': { text: 'TTL exceeded', label: 'TTL is used up' },
  'directed-broadcast': {
    text: 'routers do not forward directed broadcasts',
    label: 'directed broadcast',
  },
  'arp-timeout': {
    text: 'the next hop does not reply to ARP',
    label: 'next hop does not answer ARP',
  },
  'link-mtu-exceeded': {
    text: 'the packet exceeds the MTU of the next link',
    label: 'packet is too big for the next link',
  },
  'no-service': {
    text: 'the router has no service on this port',
    label: 'router serves nothing on this address',
  },
  'router-fragment': {
    text: 'routers do not reassemble fragments',
    label: 'router does not reassemble fragments',
  },
  'router-reset': {
    text: 'the TCP reset matches no connection of the router',
    label: 'router has no such connection',
  },
  'icmp-ignored': {
    text: 'the ICMP message requires no reply',
    label: 'ICMP message needs no answer',
  },

  // IPv6 routing and neighbor discovery
  'ipv6-disabled': {
    text: 'IPv6 is not enabled on the router port',
    label: 'router port speaks no IPv6',
  },
  'ipv6-bad-multicast-mac': {
    text: 'the destination MAC address is not an IPv6 multicast address',
    label: 'router takes no IPv6 but to its groups',
  },
  'router-multicast': {
    text: 'routers do not forward multicast',
    label: 'router forwards no multicast',
  },
  'link-local-destination': {
    text: 'the link-local destination is not an address of this port',
    label: 'link-local destination is not on this port',
  },
  'link-local-source': {
    text: 'packets with a link-local source are not routed',
    label: 'link-local source stays on its link',
  },
  'route-without-ipv6-port': {
    text: 'the route has no egress port with IPv6 enabled',
    label: 'route has no port for IPv6',
  },
  'hop-limit-exceeded': { text: 'hop limit exceeded', label: 'hop limit is used up' },
  'nd-timeout': {
    text: 'the next hop does not reply to neighbor solicitations',
    label: 'next hop does not answer neighbour discovery',
  },
  'nd-invalid-header': {
    text: 'the neighbor discovery message was routed, is fragmented or has a nonzero code',
    label: 'neighbour discovery from beyond the link',
  },
  'nd-malformed': {
    text: 'the neighbor discovery message is malformed',
    label: 'neighbour discovery is malformed',
  },
  'nd-advertisements-disabled': {
    text: 'router advertisements are disabled on the port',
    label: 'router port advertises nothing',
  },
  'nd-ignored': {
    text: 'routers ignore redirects and router advertisements',
    label: 'router takes no redirects and no advertisements of routers',
  },
  'nd-other-target': {
    text: 'the solicited address is not an address of this router',
    label: 'neighbour solicitation is not for this router',
  },
  'nd-solicitation-off-link': {
    text: 'the source of the neighbor solicitation is not on the link',
    label: 'neighbour solicitation is from outside the link',
  },
  'nd-advertisement-off-link': {
    text: 'the advertised address is not on the link',
    label: 'neighbour advertisement is from outside the link',
  },
  'nd-duplicate-address': {
    text: 'another node advertises an address of this router',
    label: 'another station has the address of this router',
  },

  // Tunnels and VTEPs
  'no-tunnel': {
    text: "there is no tunnel to the port's host",
    label: 'port is on another host that no tunnel leads to',
  },
  'no-encrypted-tunnel': {
    text: 'only one of the two hosts has a WireGuard key; run midonet status on both',
    label: 'only one of the two hosts encrypts',
  },
  'tunnel-unknown-source': {
    text: 'the tunnel source is not a member of the tunnel zone',
    label: 'the tunnel comes from no member of the zone',
  },
  'tunnel-unknown-key': {
    text: 'the tunnel key matches no port on this host',
    label: 'the tunnel key names no port of this host',
  },
  'tunnel-flood-not-bridge': {
    text: "the flood's tunnel key belongs to a router port",
    label: 'a flood for a port that is on no bridge',
  },
  'tunnel-loop': {
    text: 'forwarding loop between hosts: the packet crossed too many tunnels',
    label: 'more than 2 tunnels: a loop between hosts',
  },
  'tunnel-mtu-exceeded': {
    text: 'the packet exceeds the path MTU to the remote host',
    label: 'packet is too big for the way to another host',
  },
  'mirror-port-inactive': {
    text: "the mirror's destination port is not active",
    label: 'the port of a mirror leads nowhere',
  },
  'vtep-wrong-source': {
    text: 'the source MAC address is known on a port other than the VTEP',
    label: 'source is not behind the switch',
  },
  'vtep-other-host': {
    text: 'another host forwards this packet for the VTEP',
    label: 'another host forwards this for the switch',
  },

  // The routing daemon and the metadata proxy
  'daemon-not-running': {
    text: 'the routing daemon is not running',
    label: 'the routing daemon is not there',
  },
  'daemon-wrong-mac': {
    text: "the routing daemon did not use the port's MAC address",
    label: 'the routing daemon uses another MAC address',
  },
  'daemon-not-ipv4': {
    text: 'the routing daemon may send only untagged IPv4 and ARP, and IPv6 if it has an IPv6 peer',
    label: 'the routing daemon speaks IPv4 only',
  },
  'metadata-not-ipv4': {
    text: 'the metadata proxy supports only IPv4',
    label: 'the metadata proxy speaks IPv4 only',
  },
  'metadata-unknown-alias': {
    text: 'the metadata alias matches no VM on this host',
    label: 'the alias is of no machine of this host',
  },

  // The DNS proxy
  'dns-proxy-not-running': { text: 'the DNS proxy is not running' },
  'dns-proxy-not-dns': {
    text: "the DNS proxy may send only responses, and queries to a container's own servers",
  },
  'dns-proxy-unknown-alias': { text: "the DNS proxy's alias matches no container on this host" },

  // The forwarder, outside a simulation
  'malformed-frame': { text: 'malformed frame' },
  'queue-full': {
    text: 'the queue of generated and resumed packets is full',
    label: 'too many packets at once',
  },
  'neighbor-queue-full': {
    text: 'too many packets are waiting for address resolution',
    label: 'too many packets wait for ARP',
  },
  'port-deleted': {
    text: 'the port was deleted while the packet was queued',
    label: 'port is gone',
  },
} satisfies Record<string, ReasonEntry>

const localReasons = {
  'arp-reply': { text: 'the router accepts the ARP reply' },
  'echo-request': { text: 'the router replies to the echo request' },
  'dhcp-request': { text: 'the DHCP server replies to the request' },
  'router-solicitation': { text: 'the router replies to the router solicitation' },
  'neighbor-solicitation': { text: 'the router replies to the neighbor solicitation' },
  'proxied-neighbor-solicitation': {
    text: 'the bridge replies to the neighbor solicitation from its address table',
  },
  'neighbor-advertisement': { text: 'the router accepts the neighbor advertisement' },
} satisfies Record<string, ReasonEntry>

/** The reason for which a packet, or one copy of it, is dropped. */
export type DropReason = keyof typeof dropReasons

/** The kind of a packet that the agent handles itself instead of forwarding it. */
export type LocalReason = keyof typeof localReasons

/** The reason for which a packet is not forwarded. */
export type Reason = DropReason | LocalReason

/** All reasons by their code. */
export const reasons: Readonly<Record<Reason, ReasonEntry>> = { ...dropReasons, ...localReasons }

/** Returns the description of a reason. */
export function reasonText(reason: Reason): string {
  return reasons[reason].text
}

/** Returns the key of a reason in the `drops` counters. `vlan` applies to `tagged-on-access-port`. */
export function reasonLabel(reason: Reason, vlan = 0): string {
  const { text, label = text } = reasons[reason]
  return label.replace('{vlan}', `${vlan}`)
}
