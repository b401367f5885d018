/** The choice of the addresses that make room in a container's full table. */
import type { NameExpiry } from './address-file.ts'

/** A resolved address. */
export interface Evictable {
  readonly groups: readonly string[]
  readonly names: readonly NameExpiry[]
}

/** Returns whether the time of all names of an address has passed. */
export function isExpired({ names }: Evictable): boolean {
  return names.every(([, expiresMs]) => expiresMs <= Date.now())
}

/**
 * Returns the addresses of the busiest names of the busiest entries, the expired ones first, and otherwise in their
 * order. A name with ever new addresses thus evicts only its own.
 */
export function chooseEvicted<Address extends Evictable>(all: readonly Address[]): Address[] {
  const ofEntries = ofBusiest(all, ({ groups }) => (groups.length > 0 ? groups : ['']))
  const chosen = ofBusiest(ofEntries, ({ names }) => names.map(([name]) => name))
  return [...chosen.filter(isExpired), ...chosen.filter((address) => !isExpired(address))]
}

/** Returns the addresses whose owners all have at least half as many as those of any other. */
function ofBusiest<Address>(
  all: readonly Address[],
  ownersOf: (address: Address) => readonly string[],
): readonly Address[] {
  const counts = new Map<string, number>()
  for (const owner of all.flatMap(ownersOf)) counts.set(owner, (counts.get(owner) ?? 0) + 1)
  const weights = all.map((address) =>
    Math.min(all.length, ...ownersOf(address).map((owner) => counts.get(owner) ?? 0)),
  )
  const most = Math.max(...weights)
  return all.filter((_, at) => 2 * (weights[at] ?? 0) >= most)
}
