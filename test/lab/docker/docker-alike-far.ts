/** Cases for egress, published ports, and operations on containers and networks. */
import type { Cases } from './docker-alike.ts'

export const out: Cases = {
  'a machine outside answers pings': ['at box pings 192.0.2.2', 'answers'],
  'fragmented packets reach the outside': ['at box pings 192.0.2.2 3000', 'answers'],
  'large datagrams pass lists in both families, and a published port': [
    `d network create -d $DRIVER --ipv6 --subnet 10.$N.29.0/24 --subnet fd00:$N:29::/64 $SIDE-big >/dev/null
NET=$SIDE-big; lists() { [ $SIDE = ours ] && echo --dns 169.254.0.53 -l org.midonet.ingress=$1 -l org.midonet.egress=$2; }
run logs -p 19$N:53/udp $(lists any:53/udp none); run source $(lists none $SIDE-logs:53/udp)
exec 4< <(at logs large serve 60); read -r -u 4 _
at source large 10.$N.29.2 53; at source large fd00:$N:29::2 53; outside large 192.0.2.1 19$N
gone logs source; d network rm $NET >/dev/null`,
    '20 answers\n20 answers\n20 answers',
  ],
  'the outside sees the host by TCP': ['at box tcp 192.0.2.2 7000', 'outside saw 192.0.2.1'],
  'the outside sees the host by UDP': ['at box udp 192.0.2.2 7000', 'outside saw 192.0.2.1'],
  'a closed TCP port outside refuses': ['at box tcp 192.0.2.2 7009', 'Connection refused'],
  'a closed UDP port outside refuses': ['at box udp 192.0.2.2 7009', 'Connection refused'],
  'a low source port of TCP is kept': [
    'at box talk tcp 192.0.2.2 7000 5$N',
    'outside saw 192.0.2.1:5N',
  ],
  'a low source port of UDP is kept': [
    'at box talk udp 192.0.2.2 7000 5$N',
    'outside saw 192.0.2.1:5N',
  ],
  'a link-local service is reachable, also at the address of an uplink': [
    `d network create -d $DRIVER --subnet 10.$N.26.0/24 $SIDE-ll >/dev/null; NET=$SIDE-ll run ll
link=$(ip -o route get 10.$N.26.2 | awk '{ print $5 }')
service=$(ip -o -4 address show $link 2>/dev/null | grep -o '169[.]254[.][0-9.]*' | head -n 1 | grep . || echo 169.254.170.2)
outside ip address add $service/32 dev lo; ip route add $service via 192.0.2.2
timeout $T sh -c "until ip route get $service | grep -q 'via 192.0.2.2'; do sleep 0.1; done"
tcp $service 7000; timeout $T sh -c "until nsenter -t $(pid ll) -n tcp $service 7000 | grep saw; do sleep 0.1; done"
ip route del $service; gone ll; d network rm $SIDE-ll >/dev/null`,
    'outside saw 192.0.2.1\noutside saw 192.0.2.1',
  ],
  'host_ipv4 sets the source address': [
    `d network create -d $DRIVER --subnet 10.$N.21.0/24 -o com.docker.network.host_ipv4=192.0.2.7 $SIDE-mail >/dev/null
NET=$SIDE-mail run mail; at mail tcp 192.0.2.2 7000; at mail udp 192.0.2.2 7000; at box tcp 192.0.2.2 7000
gone mail; d network rm $SIDE-mail >/dev/null`,
    'outside saw 192.0.2.7\noutside saw 192.0.2.7\noutside saw 192.0.2.1',
  ],
  'hop count to an external host': ['at box hops 192.0.2.2', '10.N.0.1\n192.0.2.2'],
  'a reply with a TTL of 2 arrives, and one with a TTL of 1 does not': [
    `outside ip address add 198.51.100.$N/32 dev lo; ip route add 198.51.100.$N via 192.0.2.2
for ttl in 2 1; do
  outside nft "add table ip ttl$N; add chain ip ttl$N out { type filter hook output priority 0; }"
  outside nft add rule ip ttl$N out ip saddr 198.51.100.$N ip ttl set $ttl
  T=$((ttl == 1 ? 1 : T)) at box tcp 198.51.100.$N 7000
  outside nft delete table ip ttl$N
done`,
    'outside saw 192.0.2.1\nsilence',
  ],
  'the host reaches a container of an internal network': [
    `d network create -d $DRIVER --internal --subnet 10.$N.23.0/24 $SIDE-db >/dev/null
NET=$SIDE-db run db --ip 10.$N.23.9; page 10.$N.23.9 80; pings 10.$N.23.9; gone db; d network rm $SIDE-db >/dev/null`,
    'db\nanswers',
  ],
  'a container of an internal network connects to the host': [
    `d network create -d $DRIVER --internal --subnet 10.$N.24.0/24 $SIDE-db >/dev/null
NET=$SIDE-db run db --ip 10.$N.24.9; [ $SIDE = ours ] && T=1; at db tcp 10.$N.24.1 5000; gone db; d network rm $SIDE-db >/dev/null`,
    { theirs: 'host saw 10.N.24.9', ours: 'silence' },
  ],
  'egress from an internal network fails': [
    `d network create -d $DRIVER --internal --subnet 10.$N.7.0/24 $SIDE-in >/dev/null
d run --rm --network $SIDE-in $image ping -c 1 -W 1 192.0.2.2 2>&1 | grep -o 'Network is unreachable\\|[0-9]*% packet loss'
d network rm $SIDE-in >/dev/null`,
    {
      theirs: { 20: '100% packet loss', 26: 'Network is unreachable' },
      ours: 'Network is unreachable',
    },
  ],
}

export const published: Cases = {
  'a published port sees the client address over TCP': [
    'outside tcp 192.0.2.1 80$N',
    'web saw 192.0.2.2',
  ],
  'a published port sees the client address over UDP': [
    'outside udp 192.0.2.1 80$N',
    'web saw 192.0.2.2',
  ],
  'a published port without a listener rejects connections': [
    'outside tcp 192.0.2.1 99$N',
    'Connection refused',
  ],
  'a published port answers the host': ['tcp 192.0.2.1 80$N', 'web saw 192.0.2.1'],
  'a published port answers the host’s loopback': ['tcp 127.0.0.1 80$N', 'web saw 10.N.0.1'],
  'a published port answers at ::1': ['tcp ::1 80$N', 'web saw 10.N.0.1'],
  'an IPv6 client reaches the TCP port of a container without IPv6': [
    'outside tcp 2001:db8::1 80$N',
    'web saw 10.N.0.1',
  ],
  'an IPv6 client reaches the UDP port of a container without IPv6': [
    'outside udp 2001:db8::1 80$N',
    { theirs: 'web saw 10.N.0.1', ours: 'Connection refused' },
  ],
  'the wildcard of one family does not include the other': [
    `run four -p 0.0.0.0:26$N:80 -p "[::]:27$N:80" -p 0.0.0.0:28$N:80 -p "[::]:28$N:80"
for port in 26 27 28; do outside page 192.0.2.1 $port$N; outside page 2001:db8::1 $port$N; done; gone four`,
    'four\nConnection refused\nConnection refused\nfour\nfour\nfour',
  ],
  'a published UDP port answers the host': ['udp 192.0.2.1 80$N', 'web saw 192.0.2.1'],
  'a published UDP port answers the host’s loopback': ['udp 127.0.0.1 80$N', 'web saw 10.N.0.1'],
  'a published port answers at the gateway': ['tcp $P.1 80$N', 'web saw 10.N.0.1'],
  'a published port answers a neighbour': ['at box tcp 192.0.2.1 80$N', 'web saw 10.N.0.1'],
  'a published UDP port replies to a neighboring container': [
    '[ $SIDE = theirs ] && T=4; at box udp 192.0.2.1 80$N',
    { theirs: { 20: 'silence', 28: 'web saw 10.N.0.1' }, ours: 'web saw 10.N.0.1' },
  ],
  'a published port answers its own container': ['at web tcp 192.0.2.1 80$N', 'web saw 10.N.0.1'],
  'a published port answers Docker’s default bridge': [
    'd run --rm $image sh -c "nc -w $T 192.0.2.1 80$N </dev/null"',
    'web saw 10.N.0.1',
  ],
  'a port published on loopback answers the host': ['tcp 127.0.0.1 81$N', 'web saw 10.N.0.1'],
  'a port published on loopback is closed to other clients': [
    'outside tcp 192.0.2.1 81$N; at box tcp 192.0.2.1 81$N',
    'Connection refused\nConnection refused',
  ],
  'a LAN broadcast reaches a published port': [
    'outside talk udp 192.0.2.255 80$N',
    { theirs: { 20: 'web saw 10.N.0.1', 28: 'silence' }, ours: 'web saw 192.0.2.2' },
  ],
  'a range of ports is published': [
    'outside tcp 192.0.2.1 $FIRST; outside tcp 192.0.2.1 $LAST',
    'web saw 192.0.2.2\nweb saw 192.0.2.2',
  ],
  'a port on one address of the host is published': [
    'outside tcp 192.0.2.1 22$N; tcp 127.0.0.1 22$N',
    'web saw 192.0.2.2\nConnection refused',
  ],
  'an ephemeral published port is reported and reachable': [
    `reported=$(d port $SIDE-web 80 2>&1 | grep -o '0:[3-6]....$')
[ -n "$reported" ] && outside tcp 192.0.2.1 "\${reported#0:}" || echo no port`,
    { theirs: 'web saw 192.0.2.2', ours: 'no port' },
  ],
  'a port is published once': [
    'run again -p 80$N:80 | grep -o "80$N failed: .* allocated"; gone again',
    '80N failed: port is already allocated',
  ],
  'a process of the host does not get a published port': [
    'timeout $T busybox nc -l -p 80$N 2>&1 | sed "s/.*: //"',
    'Address already in use',
  ],
  'a port is free again with its container': [
    `run first -p 23$N:80; gone first
run second -p 23$N:80; outside page 192.0.2.1 23$N; gone second`,
    'second',
  ],
  'host_binding_ipv4 sets the address of published ports': [
    `d network create -d $DRIVER --subnet 10.$N.8.0/24 \\
  -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 $SIDE-near >/dev/null
NET=$SIDE-near run near -p 24$N:80; page 127.0.0.1 24$N; outside page 192.0.2.1 24$N
gone near; d network rm $SIDE-near >/dev/null`,
    'near\nConnection refused',
  ],
  'a port on one IPv6 address is published': [
    `d network create -d $DRIVER --ipv6 --subnet 10.$N.9.0/24 \\
  --subnet fd00:$N::/64 $SIDE-six | said >/dev/null
NET=$SIDE-six run six -p '[::1]:'25$N:80; usable fd00:$N::1; page ::1 25$N; gone six; d network rm $SIDE-six >/dev/null`,
    'six',
  ],
}

/** Rules that administrators add to the host's firewall. */
export const firewall: Cases = {
  'the host’s rule against a subnet applies': [
    `rule INPUT -s $P.0/24 -p tcp --dport 5000 -j DROP
T=1 at box tcp 192.0.2.1 5000; unrule INPUT -s $P.0/24 -p tcp --dport 5000 -j DROP`,
    'silence',
  ],
  'the host’s rule against one container applies': [
    `rule INPUT -s $P.11 -p udp --dport 5000 -j REJECT
at box udp $P.1 5000; at web udp $P.1 5000; unrule INPUT -s $P.11 -p udp --dport 5000 -j REJECT`,
    'Connection refused\nhost saw 10.N.0.10',
  ],
  'an external host routes to a container address': [
    `outside ip route add $P.0/24 via 192.0.2.1
[ $SIDE = ours ] && T=1; outside tcp $P.10 80; T=1 outside tcp $P.11 22; outside ip route del $P.0/24`,
    {
      theirs: { 20: 'web saw 192.0.2.2\nsilence', 28: 'silence\nsilence' },
      ours: 'silence\nsilence',
    },
  ],
  'DOCKER-USER blocks the egress of a subnet': [
    `rule DOCKER-USER -s $P.0/24 -d 192.0.2.2 -j DROP
T=1 at box tcp 192.0.2.2 7000; unrule DOCKER-USER -s $P.0/24 -d 192.0.2.2 -j DROP; at box tcp 192.0.2.2 7000`,
    'silence\noutside saw 192.0.2.1',
  ],
  'DOCKER-USER blocks the egress of one container': [
    `rule DOCKER-USER -s $P.11 -p udp --dport 7000 -j DROP
T=1 at box udp 192.0.2.2 7000; at web udp 192.0.2.2 7000; unrule DOCKER-USER -s $P.11 -p udp --dport 7000 -j DROP`,
    'silence\noutside saw 192.0.2.1',
  ],
  'DOCKER-USER closes a published port': [
    `set -- DOCKER-USER -i eth0 -p tcp -m conntrack --ctorigdstport 80$N -j DROP
rule "$@"; T=1 outside tcp 192.0.2.1 80$N; unrule "$@"; outside tcp 192.0.2.1 80$N`,
    'silence\nweb saw 192.0.2.2',
  ],
  'DOCKER-USER closes a container’s port': [
    `set -- DOCKER-USER -i eth0 -d $P.10 -p tcp --dport 80 -j DROP
rule "$@"; T=1 outside tcp 192.0.2.1 80$N; unrule "$@"; outside tcp 192.0.2.1 80$N`,
    'silence\nweb saw 192.0.2.2',
  ],
  'DOCKER-USER closes ports to an address outside': [
    `set -- DOCKER-USER -s 192.0.2.2 -d $P.0/24 -p udp -j DROP
rule "$@"; T=1 outside udp 192.0.2.1 80$N; unrule "$@"; outside udp 192.0.2.1 80$N`,
    'silence\nweb saw 192.0.2.2',
  ],
}

/**
 * Returns a case in which a VPN client has a default route in table N. `exempt` keeps the local networks of the IP
 * version `$v` out of it. Both sides share the host, so the table applies only to the side's own subnet `$net`.
 */
function behindVpn(exempt: string): Cases[string] {
  return [
    `d network create -d $DRIVER --ipv6 --subnet 10.$N.27.0/24 --subnet fd00:$N:27::/64 $SIDE-vpn >/dev/null
NET=$SIDE-vpn run vpn -p 20$N:80; usable fd00:$N:27::1
ip link add vpn$N up type veth peer name exit$N; ip link set exit$N up
for family in "4 10.$N.27.0/24" "6 fd00:$N:27::/64"; do
  read -r v net <<<"$family"
  ip -$v route add default dev vpn$N table $N; ip -$v rule add pref 2$N to $net lookup $N
  ${exempt}
done
at vpn tcp 192.0.2.2 7000; outside page 192.0.2.1 20$N; outside page 2001:db8::1 20$N; page fd00:$N:27::2 80
for v in 4 6; do ip -$v rule flush pref 1$N; ip -$v rule del pref 2$N; ip -$v route flush table $N; done
ip link del vpn$N; gone vpn; d network rm $SIDE-vpn >/dev/null`,
    'outside saw 192.0.2.1\nvpn\nvpn\nvpn',
  ]
}

/** The properties by which other software on the host recognizes a local network. */
export const hostSoftware: Cases = {
  'the host has the gateway address with the prefix of its subnet': [
    `ip -o address show to $P.1 | awk '{ print $4 }'`,
    '10.N.0.1/24',
  ],
  'a VPN exit node that exempts the prefixes of interfaces, as Tailscale does': behindVpn(
    `for cidr in $(ip -o address show to $net | awk '$4 !~ "/(32|128)$" { print $4 }'); do
    ip -$v route add throw \${net%/*}/\${cidr#*/} table $N
  done`,
  ),
  'a network is created under the IPv6 routes of a VPN, as OpenVPN sets them': [
    `ip link add tun$N up type veth peer name nut$N; ip link set nut$N up; ip route add fc00::/7 dev tun$N metric $N
d network create -d $DRIVER --ipv6 --subnet 10.$N.28.0/24 --subnet fd00:$N:28::/64 $SIDE-tun >/dev/null
NET=$SIDE-tun run tun; usable fd00:$N:28::1; page fd00:$N:28::2 80
ip link del tun$N; gone tun; d network rm $SIDE-tun >/dev/null`,
    'tun',
  ],
  'a broadcast of the host reaches a container': [
    '[ $SIDE = ours ] && T=1; talk udp $P.255 80',
    { theirs: 'web saw 10.N.0.1', ours: 'silence' },
  ],
  'a VPN that exempts the routes of the main table, as wg-quick does': behindVpn(
    'ip -$v rule add pref 1$N lookup main suppress_prefixlength 0',
  ),
}

/** The life cycle of a container. */
export const life: Cases = {
  'a restarted container keeps its address and port': [
    `run life --ip $P.30 -p 30$N:80; d restart -t 0 $SIDE-life >/dev/null
listens life; at box page $P.30 80; outside page 192.0.2.1 30$N; gone life`,
    'life\nlife',
  ],
  'a stopped container does not answer, and does when it is started': [
    `run life -p 31$N:80; d stop -t 0 $SIDE-life >/dev/null
outside page 192.0.2.1 31$N; d start $SIDE-life >/dev/null; listens life; outside page 192.0.2.1 31$N; gone life`,
    'Connection refused\nlife',
  ],
  'a paused container replies after it is resumed': [
    `run life --ip $P.32; d pause $SIDE-life >/dev/null
T=1 at box page $P.32 80; d unpause $SIDE-life >/dev/null; at box page $P.32 80; gone life`,
    'silence\nlife',
  ],
  'a renamed container is found by its new name': [
    `run life --ip $P.33; d rename $SIDE-life $SIDE-new
inside box timeout $T wget -qO- http://$SIDE-new; gone new`,
    'life',
  ],
  'a container leaves a network and joins it with another address': [
    `run life --ip $P.34; d network disconnect $SIDE $SIDE-life
at box tcp $P.34 80; d network connect --ip $P.31 --alias back $SIDE $SIDE-life
at box page $P.31 80; inside box timeout $T wget -qO- http://back; gone life`,
    'No route to host\nlife\nlife',
  ],
  'the published port of a container on two networks answers both': [
    `d network create -d $DRIVER --subnet 10.$N.22.0/24 $SIDE-back >/dev/null
NET=$SIDE-back run app; run proxy -p 29$N:80; d network connect $SIDE-back $SIDE-proxy
at app page 192.0.2.1 29$N; at box page 192.0.2.1 29$N; gone app proxy; d network rm $SIDE-back >/dev/null`,
    'proxy\nproxy',
  ],
  'a container on two networks is reached by both': [
    `d network create -d $DRIVER --subnet 10.$N.10.0/24 $SIDE-more >/dev/null
run life --ip $P.35; d network connect --ip 10.$N.10.9 $SIDE-more $SIDE-life; page 10.$N.10.9 80; at box page $P.35 80
at life ip -o -4 addr | awk '{ print $2, $4 }' | sort; gone life; d network rm $SIDE-more >/dev/null`,
    'life\nlife\neth0 10.N.0.35/24\neth1 10.N.10.9/24\nlo 127.0.0.1/8',
  ],
}

/** Options for creating containers and networks. */
export const wishes: Cases = {
  'a container has the MAC address that it is given': [
    `run mac --mac-address 02:42:00:00:$N:01
at mac ip link show eth0 | grep -o "02:42:00:00:$N:01" | sed "s/:$N:/:N:/"; gone mac`,
    '02:42:00:00:N:01',
  ],
  'containers start after an updater has recreated one with its former MAC address': [
    `d network create -d $DRIVER --subnet 10.$N.25.0/24 $SIDE-update >/dev/null; NET=$SIDE-update
run one; run two; mac=$(at two ip -br link show eth0 | awk '{ print $3 }'); gone one two
run two --mac-address $mac; run three; run four
page 10.$N.25.3 80; page 10.$N.25.4 80
# After a reboot, the container with the fixed address may be the last to start.
d stop $SIDE-two $SIDE-three $SIDE-four >/dev/null
for name in three four two; do d start $SIDE-$name 2>&1 >/dev/null | said; listens $name; done
page 10.$N.25.2 80; gone two three four; d network rm $SIDE-update >/dev/null`,
    'three\nfour\nthree',
  ],
  'a container shares the network of another': [
    "d run --rm --network container:$SIDE-web $image ip -o -4 addr show eth0 | awk '{ print $4 }'",
    '10.N.0.10/24',
  ],
  'an alias of two containers is both': [
    `run a1 --network-alias both --ip $P.41; run a2 --network-alias both --ip $P.42
inside box nslookup both 127.0.0.11 2>/dev/null | grep -o "$P.4." | sort -u; gone a1 a2`,
    '10.N.0.41\n10.N.0.42',
  ],
  'a link gives a name': [
    `once --link $SIDE-web:db $image ping -c 1 -W $T db | grep -o '. packets received'`,
    '1 packets received',
  ],
  '--dns keeps the embedded DNS server': [
    'once --dns 192.0.2.53 $image cat /etc/resolv.conf | grep -c 127.0.0.11',
    '1',
  ],
  'an address that is taken is refused': [
    'run taken --ip $P.10 | grep -o "Address already in use"; gone taken',
    'Address already in use',
  ],
  'an address of another subnet is refused': [
    'run off --ip 10.99.0.1 | grep -o "does not belong\\|no configured subnet"; gone off',
    { 20: 'does not belong', 26: 'no configured subnet' },
  ],
  'a network in use is not removed': [
    'd network rm $SIDE 2>&1 | grep -o "has active endpoints"',
    'has active endpoints',
  ],
  'a subnet is given once': [
    'd network create -d $DRIVER --subnet $P.128/25 $SIDE-twice 2>&1 | grep -o "Pool overlaps"',
    'Pool overlaps',
  ],
  'a network’s name is given by its id, too': [
    'd network inspect -f "{{.Name}}" $(d network ls -q -f name=^$SIDE\\$)',
    'side',
  ],
  'a gateway and a range are chosen': [
    `d network create -d $DRIVER --subnet 10.$N.11.0/24 --gateway 10.$N.11.254 \\
  --ip-range 10.$N.11.64/26 $SIDE-wish >/dev/null
d run --rm --network $SIDE-wish $image sh -c "ip -o -4 addr show eth0; ip route" | grep -o "10[.]$N[.]11[.][0-9]*" | sort -u
d network rm $SIDE-wish >/dev/null`,
    '10.N.11.0\n10.N.11.254\n10.N.11.255\n10.N.11.64',
  ],
  'a network is created inside a wider route of the host': [
    `ip route add 10.1$N.0.0/16 via 192.0.2.2
d network create -d $DRIVER --subnet 10.1$N.5.0/24 $SIDE-vpn 2>&1 >/dev/null | said
NET=$SIDE-vpn run vpn --ip 10.1$N.5.9; page 10.1$N.5.9 80; at vpn tcp 192.0.2.2 7000
gone vpn; d network rm $SIDE-vpn >/dev/null; ip route del 10.1$N.0.0/16`,
    'vpn\noutside saw 192.0.2.1',
  ],
  'subnets that Docker chooses do not overlap': [
    `d network create -d $DRIVER $SIDE-free >/dev/null
d run --rm --network $SIDE-free $image ping -c 1 -W $T 192.0.2.2 | grep -o '. packets received'; d network rm $SIDE-free`,
    '1 packets received\nside-free',
  ],
}
