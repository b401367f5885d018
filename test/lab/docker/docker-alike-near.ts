/** Cases for traffic within a network, the configuration that containers see, and traffic with the host. */
import type { Cases } from './docker-alike.ts'

/** Defines `create NAME [OPTION…]`, which creates a network with the side's own IPAM driver, and `subnet NAME`. */
const ownIpam = `create() { d network create -d $DRIVER --ipam-driver \${DRIVER/bridge/default} "\${@:2}" $SIDE-$1 >/dev/null; }
subnet() { d network inspect -f '{{(index .IPAM.Config 0).Subnet}}' $SIDE-$1; }`

/** Makes the sides take turns, because they share Docker's default address pools. */
const inTurn = 'exec 9>/run/alike/pools.lock; flock 9'

/** The IPAM driver of each side. */
const addresses: Cases = {
  'a restarted neighbor leaves the fixed address of a stopped container free': [
    `${ownIpam}
create fixed --subnet 10.$N.20.0/24 --ipv6 --subnet fd00:$N:20::/64
NET=$SIDE-fixed; run app; run db --ip 10.$N.20.4 --ip6 fd00:$N:20::4; d stop $SIDE-db >/dev/null
for _ in 1 2; do
  d restart $SIDE-app >/dev/null
  d inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}' $SIDE-app
done
d start $SIDE-db 2>&1 | said; at app pings 10.$N.20.4; gone app db; d network rm $NET >/dev/null`,
    '10.N.20.2 fd00:N:20::2\n10.N.20.2 fd00:N:20::2\nside-db\nanswers',
  ],
  // Docker 20.10 continues after the subnet that it chose last, and later versions choose the lowest free one.
  'a later bridge network gets an unused subnet': [
    `${ownIpam}; ${inTurn}
d network create $SIDE-first >/dev/null; IFS=. read -r _ n _ < <(subnet first)
create open --subnet 172.$((n + 1)).0.0/16; create closed --internal --subnet 172.$((n + 2)).7.0/24
d network create $SIDE-later >/dev/null; IFS=. read -r _ m _ < <(subnet later); echo "$((m - n - 1)) skipped"
d network rm $SIDE-{first,open,closed,later} >/dev/null; ip route | grep -cE "172[.]($((n + 1))|$((n + 2)))[.]"`,
    '2 skipped\n0',
  ],
  'the subnet of an earlier bridge network is not used again': [
    `${ownIpam}; ${inTurn}
d network create --subnet 172.30.0.0/16 $SIDE-first >/dev/null
create open; create closed --internal; { subnet open; subnet closed; } | grep -vc '^172[.]30[.]'
create same --subnet 172.30.1.0/24 2>&1 | grep -o overlaps; d network rm $SIDE-{first,open,closed} >/dev/null`,
    '2\noverlaps',
  ],
}

/** Within one network. */
export const near: Cases = {
  ...addresses,
  'a neighbour answers pings': ['at box pings $P.10', 'answers'],
  'a neighbour is found by its name': [
    "inside box ping -c 1 -W $T $SIDE-web | grep -o '. packets received'",
    '1 packets received',
  ],
  'a neighbour is found by its alias': [
    "inside box ping -c 1 -W $T www | grep -o '. packets received'",
    '1 packets received',
  ],
  'a neighbour is found by its short id': [
    "inside box ping -c 1 -W $T $(d ps -q -f name=$SIDE-web) | grep -o '. packets received'",
    '1 packets received',
  ],
  'a neighbour sees the client address over TCP': ['at box tcp $P.10 80', 'web saw 10.N.0.11'],
  'a neighbour sees the client address over UDP': ['at box udp $P.10 80', 'web saw 10.N.0.11'],
  'a closed TCP port refuses': ['at box tcp $P.10 81', 'Connection refused'],
  'a closed UDP port refuses': ['at box udp $P.10 81', 'Connection refused'],
  'an unassigned address is unreachable': ['at box tcp $P.99 80', 'No route to host'],
  'fragmented packets reach a neighbour': ['at box pings $P.10 3000', 'answers'],
  'a neighbour receives broadcasts of the subnet': [
    'at box talk udp $P.255 80',
    'web saw 10.N.0.11',
  ],
  'a neighbour receives limited broadcasts': [
    'at box talk udp 255.255.255.255 80',
    'web saw 10.N.0.11',
  ],
  'a neighbour receives multicasts': ['at box talk udp 239.1.2.3 80', 'web saw 10.N.0.11'],
  'a neighbour is one hop away': ['at box hops $P.10', '10.N.0.10'],
  'three megabytes arrive whole': [
    `seq 500000 | head -c 3000000 >/run/alike/$SIDE.sent
at web timeout 60 busybox nc -l -p 90 -e sh -c "cat >/run/alike/$SIDE.got" & listens web 90
at box busybox nc $P.10 90 </run/alike/$SIDE.sent; wait $!; cmp /run/alike/$SIDE.{sent,got} && wc -c </run/alike/$SIDE.got`,
    '3000000',
  ],
  'a container reaches itself by its name': [
    "inside web ping -c 1 web | grep -o '. packets received'",
    '1 packets received',
  ],
  'an address that a container adds answers': [
    `at box ip addr add $P.98/24 dev eth0
at web pings $P.98; pings $P.98; at box ip addr del $P.98/24 dev eth0`,
    'answers\nanswers',
  ],
  // The new address takes effect through the store, so the first reply may go to the old one.
  'a MAC address that a container chooses is followed': [
    `run own --ip $P.20
at own sh -c "ip link set eth0 down; ip link set eth0 address 02:aa:00:00:00:07; ip link set eth0 up; ip route add default via $P.1"
for try in {1..30}; do T=1 at own pings 192.0.2.2 | grep answers && break; done; at box pings $P.20; gone own`,
    'answers\nanswers',
  ],
  'a subnet behind a container is reached': [
    `at box ip addr add 10.$N.77.1/32 dev lo
at web ip route add 10.$N.77.0/24 via $P.11; at web pings 10.$N.77.1
at web ip route del 10.$N.77.0/24; at box ip addr del 10.$N.77.1/32 dev lo`,
    'answers',
  ],
  'the host routes a subnet through a container': [
    `at box ip addr add 10.$N.78.1/32 dev lo
ip route add 10.$N.78.0/24 via $P.11 && pings 10.$N.78.1 && ip route del 10.$N.78.0/24
at box ip addr del 10.$N.78.1/32 dev lo`,
    { theirs: 'answers', ours: 'Error: Nexthop has invalid gateway.' },
  ],
  'enable_icc=false isolates containers': [
    `d network create -d $DRIVER --subnet 10.$N.5.0/24 \\
  -o com.docker.network.bridge.enable_icc=false $SIDE-apart >/dev/null
for name in one two; do d run -d --name $SIDE-$name --network $SIDE-apart $image sleep 1000 >/dev/null; done
T=1 at one pings 10.$N.5.3; pings 10.$N.5.3; gone one two; d network rm $SIDE-apart >/dev/null`,
    'silence\nanswers',
  ],
  'another network is not reached': [
    `d network create -d $DRIVER --subnet 10.$N.6.0/24 $SIDE-other >/dev/null
d run -d --name $SIDE-far --network $SIDE-other --ip 10.$N.6.9 $image sleep 1000 >/dev/null
T=1 at box pings 10.$N.6.9; T=1 at far tcp $P.10 80; gone far; d network rm $SIDE-other >/dev/null`,
    'silence\nsilence',
  ],
}

/** The configuration that a container sees, and that Docker reports for it. */
export const view: Cases = {
  'the interface is eth0 with an MTU of 1500': [
    "at box ip -o link show eth0 | grep -o 'mtu [0-9]*'",
    'mtu 1500',
  ],
  'a container has one address': [
    "at box ip -o addr show eth0 | awk '{ print $4 }'",
    '10.N.0.11/24',
  ],
  'a container has a route to its network and one out': [
    "at box ip route | sed 's/ *$//; s/ linkdown//' | sort",
    '10.N.0.0/24 dev eth0 proto kernel scope link src 10.N.0.11\ndefault via 10.N.0.1 dev eth0',
  ],
  'a container has no IPv6 address by default': ['at box ip -6 -o addr show eth0 | wc -l', '0'],
  '/etc/hosts has the container': [
    "inside web grep web /etc/hosts | tr '\\t' ' '",
    '10.N.0.10 web',
  ],
  '/etc/resolv.conf names Docker': [
    'inside box grep ^nameserver /etc/resolv.conf',
    'nameserver 127.0.0.11',
  ],
  'docker inspect shows address and gateway': [
    `d inspect -f \\
  "{{with index .NetworkSettings.Networks \\"$SIDE\\"}}{{.IPAddress}}/{{.IPPrefixLen}} {{.Gateway}}{{end}}" $SIDE-box`,
    '10.N.0.11/24 10.N.0.1',
  ],
  'docker inspect shows the MAC address': [
    `reported=$(d inspect -f \\
  "{{with index .NetworkSettings.Networks \\"$SIDE\\"}}{{.MacAddress}}{{end}}" $SIDE-box)
at box ip link show eth0 | grep -c "ether $reported "`,
    '1',
  ],
  'docker network inspect lists containers': [
    "d network inspect -f '{{range .Containers}}{{println .Name .IPv4Address}}{{end}}' $SIDE | sort",
    'side-box 10.N.0.11/24\nside-web 10.N.0.10/24',
  ],
  'docker network inspect shows subnet and gateway': [
    "d network inspect -f '{{range .IPAM.Config}}{{.Subnet}} {{.Gateway}}{{end}}' $SIDE",
    '10.N.0.0/24 10.N.0.1',
  ],
  'docker ps finds containers by their network': [
    "d ps -f network=$SIDE --format '{{.Names}}' | sort",
    'side-box\nside-web',
  ],
  'docker ps lists published ports': [
    `d ps -f name=$SIDE-web --format '{{.Names}} {{.Ports}}' | grep -o "$SIDE-web\\|0.0.0.0:80$N->80/tcp"`,
    { theirs: 'side-web\n0.0.0.0:80N->80/tcp', ours: 'side-web' },
  ],
  'docker port lists published ports': [
    'd port $SIDE-web | grep "udp -> 0" || echo none',
    { theirs: '80/udp -> 0.0.0.0:80N', ours: 'none' },
  ],
}

/** The host and its containers. */
export const host: Cases = {
  'a container answers the pings of the host': ['pings $P.10', 'answers'],
  'a container sees the gateway when the host connects by TCP': [
    'tcp $P.10 80',
    'web saw 10.N.0.1',
  ],
  'a container sees the gateway when the host connects by UDP': [
    'udp $P.10 80',
    'web saw 10.N.0.1',
  ],
  'a closed port refuses the host': ['tcp $P.10 81', 'Connection refused'],
  'the gateway answers pings': ['at box pings $P.1', 'answers'],
  'the host answers pings': ['at box pings 192.0.2.1', 'answers'],
  'the host sees the container that connects to the gateway by TCP': [
    'at box tcp $P.1 5000',
    'host saw 10.N.0.11',
  ],
  'the host sees the container that connects to the gateway by UDP': [
    'at box udp $P.1 5000',
    'host saw 10.N.0.11',
  ],
  'the host sees the container that connects to it by TCP': [
    'at box tcp 192.0.2.1 5000',
    'host saw 10.N.0.11',
  ],
  // The server replies from the gateway's address, which a connected socket would ignore.
  'the host sees the container that connects to it by UDP': [
    'at box talk udp 192.0.2.1 5000',
    'host saw 10.N.0.11',
  ],
  'a closed port of the host refuses': ['at box tcp 192.0.2.1 5009', 'Connection refused'],
  'a closed port of the gateway refuses': ['at box tcp $P.1 5009', 'Connection refused'],
  'host-gateway is the host': [
    `once --add-host up:host-gateway $image sh -c "nc -w $T up 5000 </dev/null" |
  sed "s/saw .*/saw it/"`,
    'host saw it',
  ],
}
