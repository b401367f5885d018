/** The host ports that VIPs publish. */
import type { Vip } from './model.ts'
import { namedVipOf } from './named-vip.ts'
import { servedMark } from './references.ts'
import { marked, referrers } from './referrers.ts'
import type { Reader } from './store/store.ts'

/** A host port of a VIP. It covers all IPv4 addresses of each host. */
export interface VipPort {
  /** Unique for each VIP and port. */
  readonly key: string
  readonly vip: Vip
  readonly router: string
  readonly protocol: Vip['protocol']
  readonly hostPort: number
}

/** Returns the key of a VIP's host port. */
export function vipPortKey(vip: string, protocol: string, hostPort: number): string {
  return `${hostPort}/${protocol} ${vip}`
}

/** Returns the host ports of all VIPs that are up. */
export function listVipPorts(reader: Reader): readonly VipPort[] {
  return reader.list('vip').flatMap((vip) => {
    const { id, protocol, published = [] } = vip
    const { router, adminUp } = reader.get('loadBalancer', vip.loadBalancer) ?? {}
    if (router === undefined || !adminUp || !vip.adminUp) return []
    return published.map(({ hostPort }) => {
      return { key: vipPortKey(id, protocol, hostPort), vip, router, protocol, hostPort }
    })
  })
}

/** Returns the ports of a container that VIPs publish, if it is a member by its label or its name. */
export function portsBehindVips(reader: Reader, endpoint: string) {
  return marked(reader, 'poolMember', servedMark(endpoint)).flatMap((member) =>
    referrers(reader, 'vip', 'balancerPool', member.pool).flatMap(({ protocol, published = [] }) =>
      published.map(({ port }) => ({ port: member.port || port, protocol, hostAddress: '' })),
    ),
  )
}

/** Returns a VIP as a phrase for messages, such as `VIP api`. */
export function describeVip(reader: Reader, { pool, name, address }: Vip): string {
  return `VIP ${namedVipOf(reader, pool)?.names[0] ?? name ?? address}`
}
