/** What containers do within their network, what they see of it, and what the host does with them. */
import type { Cases } from './docker-alike.ts'

/** Within one network. */
export const near: Cases = {
  'a neighbour answers pings': 'at box pings $P.10',
  'a neighbour is found by its name':
    "d exec $SIDE-box ping -c 1 -W 2 $SIDE-web | grep -o '. packets received'",
  'a neighbour is found by its alias':
    "d exec $SIDE-box ping -c 1 -W 2 www | grep -o '. packets received'",
  'a neighbour is found by its short id':
    "d exec $SIDE-box ping -c 1 -W 2 $(d ps -q -f name=$SIDE-web) | grep -o '. packets received'",
  'a neighbour sees who asks by TCP': 'at box tcp $P.10 80',
  'a neighbour sees who asks by UDP': 'at box udp $P.10 80',
  'a closed TCP port refuses': 'at box tcp $P.10 81',
  'a closed UDP port refuses': 'at box udp $P.10 81',
  'an address that nobody has is unreachable': 'T=6 at box tcp $P.99 80',
  'packets that are cut reach a neighbour': 'at box pings $P.10 3000',
  'a neighbour hears broadcasts of the subnet': 'at box talk udp $P.255 80',
  'a neighbour hears broadcasts to everybody': 'at box talk udp 255.255.255.255 80',
  'a neighbour hears multicasts': 'at box talk udp 239.1.2.3 80',
  'a neighbour is one hop away': 'at box hops $P.10',
  'three megabytes arrive whole': `at web busybox nc -l -p 90 | md5sum & sleep 0.3
head -c 3000000 /dev/zero | at box busybox nc $P.10 90; wait`,
  'a container reaches itself by its name':
    "d exec $SIDE-web ping -c 1 web | grep -o '. packets received'",
  'an address that a container adds answers': `at box ip addr add $P.98/24 dev eth0
at web pings $P.98; pings $P.98; at box ip addr del $P.98/24 dev eth0`,
  'a MAC address that a container chooses is followed': `run own --ip $P.20
at own sh -c "ip link set eth0 down; ip link set eth0 address 02:aa:00:00:00:07; ip link set eth0 up; ip route add default via $P.1"
at own pings 192.0.2.2; at box pings $P.20; gone own`,
  'a subnet behind a container is reached': `at box ip addr add 10.$N.77.1/32 dev lo
at web ip route add 10.$N.77.0/24 via $P.11; at web pings 10.$N.77.1
at web ip route del 10.$N.77.0/24; at box ip addr del 10.$N.77.1/32 dev lo`,
  'the host reaches a subnet behind a container by a route of its own': `at box ip addr add 10.$N.78.1/32 dev lo
ip route add 10.$N.78.0/24 via $P.11; pings 10.$N.78.1
ip route del 10.$N.78.0/24; at box ip addr del 10.$N.78.1/32 dev lo`,
  'enable_icc=false keeps containers apart': `d network create -d $DRIVER --subnet 10.$N.5.0/24 \\
  -o com.docker.network.bridge.enable_icc=false $SIDE-apart >/dev/null
for name in one two; do d run -d --name $SIDE-$name --network $SIDE-apart $image sleep 1000 >/dev/null; done
at one pings 10.$N.5.3; gone one two; d network rm $SIDE-apart >/dev/null`,
  'another network is not reached': `d network create -d $DRIVER --subnet 10.$N.6.0/24 $SIDE-other >/dev/null
d run -d --name $SIDE-far --network $SIDE-other --ip 10.$N.6.9 $image sleep 1000 >/dev/null
at box pings 10.$N.6.9; at far tcp $P.10 80; gone far; d network rm $SIDE-other >/dev/null`,
}

/** What a container, and who looks at it, is told. */
export const view: Cases = {
  'the interface is eth0 with an MTU of 1500': "at box ip -o link show eth0 | grep -o 'mtu [0-9]*'",
  'a container has one address': "at box ip -o addr show eth0 | awk '{ print $4 }'",
  'a container has a route to its network and one out':
    "at box ip route | sed 's/ *$//; s/ linkdown//' | sort",
  'a container has no IPv6 that nobody asked for': 'at box ip -6 -o addr show eth0 | wc -l',
  '/etc/hosts has the container': "d exec $SIDE-web grep web /etc/hosts | tr '\\t' ' '",
  '/etc/resolv.conf names Docker': 'd exec $SIDE-box grep nameserver /etc/resolv.conf',
  'docker inspect tells address and gateway': `d inspect -f \\
  "{{with index .NetworkSettings.Networks \\"$SIDE\\"}}{{.IPAddress}}/{{.IPPrefixLen}} {{.Gateway}}{{end}}" $SIDE-box`,
  'docker inspect tells the MAC address': `told=$(d inspect -f \\
  "{{with index .NetworkSettings.Networks \\"$SIDE\\"}}{{.MacAddress}}{{end}}" $SIDE-box)
at box ip link show eth0 | grep -c "$told"`,
  'docker network inspect lists containers':
    "d network inspect -f '{{range .Containers}}{{println .Name .IPv4Address}}{{end}}' $SIDE | sort",
  'docker network inspect tells subnet and gateway':
    "d network inspect -f '{{range .IPAM.Config}}{{.Subnet}} {{.Gateway}}{{end}}' $SIDE",
  'docker ps finds containers by their network':
    "d ps -f network=$SIDE --format '{{.Names}}' | sort",
  'docker ps shows published ports': "d ps -f name=$SIDE-web --format '{{.Ports}}'",
  'docker port tells published ports': 'd port $SIDE-web | sort',
}

/** The host and its containers. */
export const host: Cases = {
  'a container answers the pings of the host': 'pings $P.10',
  'a container sees the gateway when the host asks by TCP': 'tcp $P.10 80',
  'a container sees the gateway when the host asks by UDP': 'udp $P.10 80',
  'a closed port refuses the host': 'tcp $P.10 81',
  'the gateway answers pings': 'at box pings $P.1',
  'the host answers pings': 'at box pings 192.0.2.1',
  'the host sees the container that asks the gateway by TCP': 'at box tcp $P.1 5000',
  'the host sees the container that asks the gateway by UDP': 'at box udp $P.1 5000',
  'the host sees the container that asks it by TCP': 'at box tcp 192.0.2.1 5000',
  'the host sees the container that asks it by UDP': 'at box udp 192.0.2.1 5000',
  'a closed port of the host refuses': 'at box tcp 192.0.2.1 5009',
  'a closed port of the gateway refuses': 'at box tcp $P.1 5009',
  'host-gateway is the host': `once --add-host up:host-gateway $image sh -c 'nc -w 2 up 5000 </dev/null' |
  sed "s/saw .*/saw it/"`,
}
