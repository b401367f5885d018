/** Helpers for tests of network policies on the shared engine. */
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { engine, hostAddress6, outsideAddress6, shell } from './shared-engine.ts'

/** Addresses of the network `outside` that are not on the host's link. */
export const remote = {
  public: '198.51.100.7',
  public6: '2001:db8:ffff::7',
  private: '192.168.200.7',
} as const

/** The option that a container with an egress list needs. */
export const proxyDns = ['--dns', dnsProxyAddress] as const

/** Returns the value of `--network` for a network and the policy options of an endpoint. */
export function withPolicy(network: string, options: Readonly<Record<string, string>>): string {
  const given = Object.entries(options).map(
    ([key, list]) => `"driver-opt=org.midonet.${key}=${list}"`,
  )
  return [`name=${network}`, ...given].join(',')
}

/** Gives `outside` the remote addresses. */
export async function addRemoteAddresses(): Promise<void> {
  await shell(`ip -n outside address replace ${remote.public}/32 dev lo
    ip -n outside address replace ${remote.private}/32 dev lo
    ip -n outside address replace ${remote.public6}/128 dev lo
    ip -n outside -6 route replace default via ${hostAddress6}
    ip -6 route replace default via ${outsideAddress6}`)
}

/** Counts the packets that arrive at `outside` and match an nftables expression. Returns a reader of the count. */
export async function countArrivals(name: string, match: string): Promise<() => Promise<number>> {
  await shell(`ip netns exec outside nft 'add table inet ${name}; delete table inet ${name}
    add table inet ${name}; add chain inet ${name} in { type filter hook prerouting priority -500; }
    add rule inet ${name} in ${match} counter'`)
  return async () => {
    const { stdout } = await engine.outside('nft', `list table inet ${name}`)
    return Number(/packets (\d+)/.exec(stdout)?.[1])
  }
}

/** A script for `startScript` that answers HTTP requests on the ports with `text`. */
export function httpScript(text: string, ...ports: number[]): string {
  return `Promise.all(${JSON.stringify(ports)}.map((port) => new Promise((ready) =>
    require('http').createServer((_, reply) => reply.end('${text}')).listen(port, ready)))).then(() => console.log('up'))`
}
