/** The addresses that the DNS proxy passes to the forwarding worker. */
import type { Datapath } from '../../datapath/datapath.ts'
import { tupleOf } from '../../forwarder/observe/one-way.ts'
import type { ResolvedAddress } from '../../simulator/compile/port-policy.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'

/** A stored address with all its groups. */
export interface Releasable {
  readonly port: string
  readonly address: string
  readonly groups: readonly string[]
}

/** Returns the memberships of an address. */
export function membersOf({ port, address, groups }: Releasable): readonly ResolvedAddress[] {
  return groups.map((group) => ({ port, group, address }))
}

/** Returns `PORT ADDRESS` for each address to which one of `ports` has recently sent. It reads the whole sensor. */
export function recentDestinations(
  { sensor }: Datapath,
  topology: VirtualTopology,
  ports: ReadonlySet<string>,
  withinMs: number,
): ReadonlySet<string> {
  const found = new Set<string>()
  for (const { first, idleMs } of withinMs > 0 ? (sensor?.list() ?? []) : []) {
    const port = idleMs < withinMs ? topology.ingressOf(first)?.id : undefined
    if (port !== undefined && ports.has(port)) found.add(`${port} ${tupleOf(first).dst}`)
  }
  return found
}
