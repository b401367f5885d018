/** Selection of the routers for which a host builds an uplink. */
import type { Reader } from '../../topology/store/store.ts'
import { isServed, servedNetworks } from './link.ts'
import { uplinkRouters } from './select.ts'

/** Returns whether a host needs an uplink of a router. */
export function isUsedOn(reader: Reader, _host: string, router: string): boolean {
  const uplinkOf = uplinkRouters(reader)
  return servedNetworks(reader, router).some(
    (network) => network.provider === router || uplinkOf(network) === router,
  )
}

/** Returns the ids of all routers that need an uplink on a host. It visits all networks. */
export function routersServed(reader: Reader, host: string): ReadonlySet<string> {
  const candidates = reader
    .list('network')
    .filter(isServed)
    .flatMap(({ router, provider }) => [router, provider].flatMap((one) => one ?? []))
  return new Set([...new Set(candidates)].filter((router) => isUsedOn(reader, host, router)))
}
