/** The catalog of all CLI collections and their hierarchy. */
import { balancing } from './balance.ts'
import { bgp } from './bgp.ts'
import type { Collection } from './collection.ts'
import { devices } from './device.ts'
import { dockerObjects } from './docker.ts'
import { hosts } from './host.ts'
import { mirrors } from './mirror.ts'
import { policy } from './policy.ts'
import { routes } from './route.ts'
import { services } from './service.ts'
import { vteps } from './vtep.ts'

/** All collections. */
export const catalog: readonly Collection[] = [
  ...devices,
  ...routes,
  ...bgp,
  ...policy,
  ...services,
  ...balancing,
  ...mirrors,
  ...hosts,
  ...vteps,
  ...dockerObjects,
]

/** Returns the child collections of `parent`, or the top-level collections if it is undefined. */
export function childrenOf(parent: string | undefined): readonly Collection[] {
  return catalog.filter((resource) => resource.parent === parent)
}

/** Finds a collection by name under `parent`, or at the top level if `parent` is undefined. */
export function findCollection(name: string, parent: string | undefined): Collection | undefined {
  return catalog.find((resource) => resource.name === name && resource.parent === parent)
}

/** Finds a collection by name under any parent. A top-level collection is preferred. */
export function anyCollection(name: string): Collection | undefined {
  return findCollection(name, undefined) ?? catalog.find((resource) => resource.name === name)
}
