/**
 * The VIP of a service: one address for all TCP and UDP ports of its replicas on a network. A Swarm service has one,
 * and so have the containers that share a value of the label `org.midonet.vip`.
 *
 *   router ── loadBalancer ── vip `<pool>:tcp`, `<pool>:udp`
 *                  └── balancerPool `swarm:<service>:<network>` or `label:<digest>` ── a member for each container
 */
import { isOfSwarm } from './generated.ts'
import type { Network } from './model.ts'
import { labelPoolMark } from './references.ts'
import { marked } from './referrers.ts'
import type { Reader } from './store/store.ts'

/** The addresses of the VIPs that the label creates. The range is reserved for benchmarks (RFC 2544). */
export const labelVipRange = '198.19.0.0/18'

/** The address of a service on a bridge, with the names that resolve to it. */
export interface NamedVip {
  readonly pool: string
  readonly bridge: string
  readonly address: string
  /** With a project, the first is `PROJECT_NAME`. */
  readonly names: readonly string[]
  /** The name that the user has written, without the project. */
  readonly name: string
  /** The project of Compose, or the stack. */
  readonly project: string | undefined
}

/** Returns the id of a service's VIP for one protocol. */
export function vipId(pool: string, protocol: 'tcp' | 'udp'): string {
  return `${pool}:${protocol}`
}

/** Returns the VIP of a service's pool, or undefined if it has no names or its Swarm network is gone. */
export function namedVipOf(reader: Reader, pool: string): NamedVip | undefined {
  const { peerNames: names, label } = reader.get('balancerPool', pool) ?? {}
  const address = reader.get('vip', vipId(pool, 'tcp'))?.address
  if (names === undefined || address === undefined) return undefined
  if (label !== undefined) return { pool, address, names, project: undefined, ...label }
  const bridge = reader.get('network', pool.split(':')[2])?.bridge
  return bridge === undefined ? undefined : { pool, bridge, address, names, ...inStack(names) }
}

/** `docker stack` names a service `STACK_NAME`, and makes `NAME` its last alias. */
function inStack([fullName = '', ...aliases]: readonly string[]): Pick<
  NamedVip,
  'name' | 'project'
> {
  const name = aliases.findLast((alias) => fullName.endsWith(`_${alias}`))
  return { name: name ?? fullName, project: name && fullName.slice(0, -name.length - 1) }
}

/** Returns the VIPs that the label has created on a bridge. Docker does not know their names. */
export function labelVipsOn(reader: Reader, bridge: string): readonly NamedVip[] {
  return marked(reader, 'balancerPool', labelPoolMark(bridge)).flatMap(
    ({ id }) => namedVipOf(reader, id) ?? [],
  )
}

/** Returns the VIPs of both kinds on a network. */
export function namedVipsOn(reader: Reader, { id, bridge, swarm }: Network): readonly NamedVip[] {
  const ofSwarm = (swarm === true ? reader.list('balancerPool') : [])
    .filter((pool) => isOfSwarm(pool.id) && pool.id.endsWith(`:${id}`))
    .flatMap((pool) => namedVipOf(reader, pool.id) ?? [])
  return [...ofSwarm, ...labelVipsOn(reader, bridge)]
}
