/** The objects of a load balancer with one pool. */
import type { Named } from '../stage.ts'

export interface BalancerSpec {
  readonly router: string
  /** Each address gets a VIP for TCP and another for UDP. */
  readonly vips: readonly string[]
  readonly members: readonly string[]
  /** The port of the VIPs and of the members. The default is all ports. */
  readonly port?: number
  /** A port of the hosts that is forwarded to the first VIP, for TCP. */
  readonly published?: { readonly hostPort: number; readonly port: number }
}

/** Returns the objects in an order in which each refers only to earlier ones. */
export function balancerObjects(spec: BalancerSpec): (readonly [kind: string, value: Named])[] {
  const { router, vips, members, port = 0, published } = spec
  const [id, adminUp] = ['front', true]
  const shared = { pool: id, port, adminUp }
  const memberOf = (address: string, at: number) =>
    ['poolMember', { ...shared, id: `${id}-${at}`, address, weight: 1 }] as const
  const vipsOf = (address: string, at: number) =>
    ['tcp', 'udp'].map((protocol) => {
      const own = { id: `${id}-${at}-${protocol}`, address, protocol, persistence: 'none' }
      const ports = published && at === 0 && protocol === 'tcp' && { published: [published] }
      return ['vip', { ...shared, ...own, ...ports, loadBalancer: id }] as const
    })
  return [
    ['loadBalancer', { id, router, adminUp }],
    ['balancerPool', { id, loadBalancer: id, adminUp }],
    ...members.map(memberOf),
    ...vips.flatMap(vipsOf),
  ]
}
