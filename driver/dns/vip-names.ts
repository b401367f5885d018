/** The choice between the VIPs of the label and the containers that have the same name. */

import { labelPrefix } from '../../topology/generated.ts'
import { groupBy } from '../../topology/group-by.ts'
import { labelVipsOn, type NamedVip } from '../../topology/named-vip.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Change, Reader } from '../../topology/store/store.ts'

/** A VIP with the endpoints of its members. */
export interface ServedVip extends NamedVip {
  readonly members: ReadonlySet<string | undefined>
}

/** A container or a Swarm service that has a name. */
export interface Namesake {
  readonly project?: string | undefined
  readonly endpoint?: string | undefined
}

/** One network of a client. */
export interface VipNetwork {
  /** The domains in which its names also resolve, such as the name of the network. */
  readonly domains: readonly string[]
  readonly vips: readonly ServedVip[]
  /** Returns the containers on the network that have a lower-case name. */
  readonly namesakesOf: (name: string) => readonly Namesake[]
}

/** Returns the VIPs of the label on a bridge. */
export function servedVipsOn(reader: Reader, bridge: string): readonly ServedVip[] {
  return labelVipsOn(reader, bridge).map((vip) => {
    const members = referrers(reader, 'poolMember', 'balancerPool', vip.pool)
    return { ...vip, members: new Set(members.map(({ endpoint }) => endpoint)) }
  })
}

/** Returns whether a change can affect the names of VIPs. The readiness of a member does not. */
export function affectsVipNames({ kind, id, value, before }: Change): boolean {
  if (kind !== 'poolMember') return kind === 'vip' && id.startsWith(labelPrefix)
  const isOfLabel = (value ?? before)?.pool.startsWith(labelPrefix) === true
  return isOfLabel && value?.endpoint !== before?.endpoint
}

/** Returns the addresses of the VIPs by the lower-case names that lead to them for a client of `project`. */
export function vipTableOf(
  networks: readonly VipNetwork[],
  project: string | undefined,
): ReadonlyMap<string, readonly string[]> {
  const table = new Map<string, readonly string[]>()
  const add = (scope: readonly VipNetwork[], suffixes: readonly string[]) => {
    const named = scope
      .flatMap(({ vips }) => vips)
      .flatMap((vip) => vip.names.map((name) => ({ name: name.toLowerCase(), vip })))
    for (const [name, found] of groupBy(named, (entry) => entry.name)) {
      const namesakes = scope.flatMap(({ namesakesOf }) => namesakesOf(name))
      const vips = found.map(({ vip }) => vip)
      const chosen = choose(vips, namesakes, project)
      // The first network with a name wins, as in Docker.
      const first = chosen.filter(({ bridge }) => bridge === chosen[0]?.bridge)
      const addresses = [...new Set(first.map(({ address }) => address))]
      for (const key of suffixes.map((suffix) => `${name}${suffix}`.toLowerCase()))
        if (addresses.length > 0 && !table.has(key)) table.set(key, addresses)
    }
  }
  add(networks, [''])
  for (const domain of new Set(networks.flatMap(({ domains }) => domains)))
    add(
      networks.filter(({ domains }) => domains.includes(domain)),
      [`.${domain}`],
    )
  return table
}

/** Returns the VIPs that get a name, or none if it stays with its containers. */
function choose(
  vips: readonly ServedVip[],
  namesakes: readonly Namesake[],
  project: string | undefined,
): readonly ServedVip[] {
  const candidates = vips.filter(({ members }) => members.size > 0 || namesakes.length === 0)
  const own = candidates.filter((vip) => vip.project === project)
  // A label must not take the name of another project's container.
  const isReplaced = ({ project: owner, endpoint = '' }: Namesake) =>
    candidates.some((vip) => vip.project === owner || vip.members.has(endpoint))
  if (own.length === 0 && !namesakes.every(isReplaced)) return []
  const chosen = own.length > 0 ? own : candidates
  const served = chosen.filter(({ members }) => members.size > 0)
  return served.length > 0 ? served : chosen
}
