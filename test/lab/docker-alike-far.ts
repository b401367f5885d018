/** The way out, published ports, and what people do to containers and networks. */
import type { Cases } from './docker-alike.ts'

export const out: Cases = {
  'a machine outside answers pings': 'at box pings 192.0.2.2',
  'packets that are cut reach the outside': 'at box pings 192.0.2.2 3000',
  'the outside sees the host by TCP': 'at box tcp 192.0.2.2 7000',
  'the outside sees the host by UDP': 'at box udp 192.0.2.2 7000',
  'a closed TCP port outside refuses': 'at box tcp 192.0.2.2 7009',
  'a closed UDP port outside refuses': 'at box udp 192.0.2.2 7009',
  'a low source port of TCP is kept': 'at box talk tcp 192.0.2.2 7000 5$N',
  'a low source port of UDP is kept': 'at box talk udp 192.0.2.2 7000 5$N',
  'the outside is two hops away': 'at box hops 192.0.2.2',
  'an internal network has no way out': `d network create -d $DRIVER --internal --subnet 10.$N.7.0/24 $SIDE-in >/dev/null
d run --rm --network $SIDE-in $image ping -c 1 -W 1 192.0.2.2 2>&1 | tail -n 1 | sed 's/.*: //'
d network rm $SIDE-in >/dev/null`,
}

export const published: Cases = {
  'a published port sees who asks by TCP': 'outside tcp 192.0.2.1 80$N',
  'a published port sees who asks by UDP': 'outside udp 192.0.2.1 80$N',
  'a published port that nobody serves refuses': 'outside tcp 192.0.2.1 99$N',
  'a published port answers the host': 'tcp 192.0.2.1 80$N',
  'a published port answers the host’s loopback': 'tcp 127.0.0.1 80$N',
  'a published port answers at ::1': 'tcp ::1 80$N',
  'a published UDP port answers the host': 'udp 192.0.2.1 80$N',
  'a published UDP port answers the host’s loopback': 'udp 127.0.0.1 80$N',
  'a published port answers at the gateway': 'tcp $P.1 80$N',
  'a published port answers a neighbour': 'at box tcp 192.0.2.1 80$N',
  'a published UDP port answers a neighbour': 'at box udp 192.0.2.1 80$N',
  'a published port answers its own container': 'at web tcp 192.0.2.1 80$N',
  'a published port answers Docker’s default bridge':
    'd run --rm $image sh -c "nc -w 2 192.0.2.1 80$N </dev/null"',
  'a port published on loopback answers the host': 'tcp 127.0.0.1 81$N',
  'a port published on loopback answers nobody else':
    'outside tcp 192.0.2.1 81$N; at box tcp 192.0.2.1 81$N',
  'a broadcast of the LAN reaches a published port': 'outside talk udp 192.0.2.255 80$N',
  'a range of ports is published': 'outside tcp 192.0.2.1 $FIRST; outside tcp 192.0.2.1 $LAST',
  'a port on one address of the host is published':
    'outside tcp 192.0.2.1 22$N; tcp 127.0.0.1 22$N',
  'a port that Docker chooses is told and answers': `told=$(d port $SIDE-web 80 | grep -o '0:[3-6]....$')
outside tcp 192.0.2.1 "\${told#0:}"`,
  'a port is published once': 'run again -p 80$N:80; gone again',
  'a process of the host does not get a published port':
    'timeout 1 busybox nc -l -p 80$N 2>&1 | sed "s/.*: //"',
  'a port is free again with its container': `run first -p 23$N:80; gone first
run second -p 23$N:80; outside page 192.0.2.1 23$N; gone second`,
  'host_binding_ipv4 says where ports are published': `d network create -d $DRIVER --subnet 10.$N.8.0/24 \\
  -o com.docker.network.bridge.host_binding_ipv4=127.0.0.1 $SIDE-near >/dev/null
NET=$SIDE-near run near -p 24$N:80; page 127.0.0.1 24$N; outside page 192.0.2.1 24$N
gone near; d network rm $SIDE-near >/dev/null`,
  'a port on one IPv6 address is published': `d network create -d $DRIVER --ipv6 --subnet 10.$N.9.0/24 \\
  --subnet fd00:$N::/64 $SIDE-six | said >/dev/null
NET=$SIDE-six run six -p '[::1]:'25$N:80; T=8 page ::1 25$N; gone six; d network rm $SIDE-six >/dev/null`,
}

/** Rules that people write into the host's firewall: one at a time, since others' packets meet them, too. */
export const firewall: Cases = {
  'the host’s rule against a subnet holds': `rule INPUT -s $P.0/24 -p tcp --dport 5000 -j DROP
at box tcp 192.0.2.1 5000; unrule INPUT -s $P.0/24 -p tcp --dport 5000 -j DROP`,
  'the host’s rule against one container holds': `rule INPUT -s $P.11 -p udp --dport 5000 -j REJECT
at box udp $P.1 5000; at web udp $P.1 5000; unrule INPUT -s $P.11 -p udp --dport 5000 -j REJECT`,
  'a machine outside with a route does not get in': `outside ip route add $P.0/24 via 192.0.2.1
outside tcp $P.10 81; outside tcp $P.11 22; outside ip route del $P.0/24`,
  'DOCKER-USER closes the way out of a subnet': `rule DOCKER-USER -s $P.0/24 -d 192.0.2.2 -j DROP
at box tcp 192.0.2.2 7000; unrule DOCKER-USER -s $P.0/24 -d 192.0.2.2 -j DROP`,
  'DOCKER-USER closes the way out of one container': `rule DOCKER-USER -s $P.11 -p udp --dport 7000 -j DROP
at box udp 192.0.2.2 7000; at web udp 192.0.2.2 7000; unrule DOCKER-USER -s $P.11 -p udp --dport 7000 -j DROP`,
  'DOCKER-USER closes a published port': `set -- DOCKER-USER -i eth0 -p tcp -m conntrack --ctorigdstport 80$N -j DROP
rule "$@"; outside tcp 192.0.2.1 80$N; unrule "$@"; outside tcp 192.0.2.1 80$N`,
  'DOCKER-USER closes a container’s port': `set -- DOCKER-USER -i eth0 -d $P.10 -p tcp --dport 80 -j DROP
rule "$@"; outside tcp 192.0.2.1 80$N; unrule "$@"`,
  'DOCKER-USER closes ports to an address outside': `set -- DOCKER-USER -s 192.0.2.2 -d $P.0/24 -p udp -j DROP
rule "$@"; outside udp 192.0.2.1 80$N; unrule "$@"`,
}

/** What becomes of one container, in this order. */
export const life: Cases = {
  'a restarted container keeps its address and port': `run life --ip $P.30 -p 30$N:80; d restart -t 0 $SIDE-life >/dev/null
at box page $P.30 80; outside page 192.0.2.1 30$N`,
  'a stopped container does not answer, and does when it is started': `d stop -t 0 $SIDE-life >/dev/null
outside page 192.0.2.1 30$N; d start $SIDE-life >/dev/null; outside page 192.0.2.1 30$N`,
  'a paused container answers when it goes on':
    'd pause $SIDE-life >/dev/null; at box page $P.30 80; d unpause $SIDE-life >/dev/null; at box page $P.30 80',
  'a renamed container is found by its new name': `d rename $SIDE-life $SIDE-new
d exec $SIDE-box wget -T 2 -qO- http://$SIDE-new; d rename $SIDE-new $SIDE-life`,
  'a container leaves a network and joins it with another address': `d network disconnect $SIDE $SIDE-life
at box tcp $P.30 80; d network connect --ip $P.31 --alias back $SIDE $SIDE-life
at box page $P.31 80; d exec $SIDE-box wget -T 2 -qO- http://back`,
  'a container on two networks is reached by both': `d network create -d $DRIVER --subnet 10.$N.10.0/24 $SIDE-more >/dev/null
d network connect --ip 10.$N.10.9 $SIDE-more $SIDE-life; page 10.$N.10.9 80; at box page $P.31 80
at life ip -o -4 addr | awk '{ print $2, $4 }' | sort; gone life; d network rm $SIDE-more >/dev/null`,
}

/** What is asked for when containers and networks are made. */
export const wishes: Cases = {
  'a container has the MAC address that it is given': `run mac --mac-address 02:42:00:00:$N:01
at mac ip link show eth0 | grep -o "02:42:00:00:$N:01" | sed "s/:$N:/:N:/"; gone mac`,
  'a container shares the network of another':
    "d run --rm --network container:$SIDE-web $image ip -o -4 addr show eth0 | awk '{ print $4 }'",
  'an alias of two containers is both': `run a1 --network-alias both --ip $P.41; run a2 --network-alias both --ip $P.42
d exec $SIDE-box nslookup both 127.0.0.11 2>/dev/null | grep -o "$P.4." | sort -u; gone a1 a2`,
  'a link gives a name': `once --link $SIDE-web:db $image ping -c 1 -W 2 db | grep -o '. packets received'`,
  'a name server is told': 'once --dns 192.0.2.53 $image cat /etc/resolv.conf | grep -c 127.0.0.11',
  'an address that is taken is refused': 'run taken --ip $P.10; gone taken',
  'an address of another subnet is refused': 'run off --ip 10.99.0.1; gone off',
  // Docker 28 names who uses it, in any order.
  'a network in use is not removed': 'd network rm $SIDE 2>&1 | said | sed "s/ (name:.*)//"',
  'a subnet is given once':
    'd network create -d $DRIVER --subnet $P.128/25 $SIDE-twice 2>&1 | said',
  'a network’s name is given by its id, too':
    'd network inspect -f "{{.Name}}" $(d network ls -q -f name=^$SIDE\\$)',
  'a gateway and a range are chosen': `d network create -d $DRIVER --subnet 10.$N.11.0/24 --gateway 10.$N.11.254 \\
  --ip-range 10.$N.11.64/26 $SIDE-wish >/dev/null
d run --rm --network $SIDE-wish $image sh -c "ip -o -4 addr show eth0; ip route" | grep -o "10[.]$N[.]11[.][0-9]*" | sort -u
d network rm $SIDE-wish >/dev/null`,
  'subnets that Docker chooses do not overlap': `d network create -d $DRIVER $SIDE-free >/dev/null
d run --rm --network $SIDE-free $image ping -c 1 -W 2 192.0.2.2 | grep -o '. packets received'; d network rm $SIDE-free`,
}
