/** The policy of `TrackedNet` in netfilter: everything may go there, and only replies come back. */
import { execFileSync } from 'node:child_process'
import type { Way } from '../../datapath/segment.ts'
import { TapPort } from './tap-port.ts'

/** Makes the current namespace a router to 10.0.2.1. The result sends a packet, and returns whether it has passed. */
export function routeThroughNetfilter(): (way: Way, packet: Uint8Array) => boolean {
  const routed = { there: new TapPort('nfa'), back: new TapPort('nfb') }
  execFileSync('sh', [
    '-ec',
    `PATH=/usr/sbin:/usr/bin:/sbin:/bin
    for side in a:1 b:2; do
      ip link set nf\${side%:*} address 02:00:00:00:00:0b
      ip address add 10.0.\${side#*:}.254/24 dev nf\${side%:*}
      ip neigh add 10.0.\${side#*:}.1 lladdr 02:00:00:00:00:0a dev nf\${side%:*}
    done
    ip route add default via 10.0.1.1
    nft 'add table ip t; add chain ip t f { type filter hook forward priority 0; policy drop; }
      add rule ip t f iifname nfa accept; add rule ip t f ct direction reply accept'
    echo 1 >/proc/sys/net/ipv4/ip_forward
    echo 0 >/proc/sys/net/netfilter/nf_conntrack_checksum
    echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose`,
  ])
  return (way, packet) => {
    routed[way].send(packet)
    return routed[way === 'there' ? 'back' : 'there'].take().length > 0
  }
}
