/**
 * The ids of an uplink's chains and routes, and the removal of uplinks. A tenant link has the same parts as
 * an uplink, but its other end is on the provider router.
 */

import { createHash } from 'node:crypto'
import type { Route } from './model.ts'
import { releaseChains, releaseDevice } from './release.ts'
import type { Draft } from './store/store.ts'

/** Returns the ids of the two ports that link a tenant router to its provider router. */
export function tenantLink(router: string): { readonly id: string; readonly peer: string } {
  const id = createHash('sha256').update(`tenant/${router}`).digest('hex').slice(0, 32)
  return { id, peer: `${id}-provider` }
}

/** Removes a tenant router's link to its provider router, if it exists. */
export function removeTenantLink(draft: Draft, router: string): void {
  const { id, peer } = tenantLink(router)
  if (draft.get('port', id) === undefined) return
  releaseDevice(draft, { kind: 'port', id: peer })
  removeLinkEnd(draft, id)
}

/** The ids of the chains of an uplink's port. */
export interface UplinkChains {
  readonly inbound: string
  readonly outbound: string
  /** The chain for published ports, to which the inbound chain jumps. */
  readonly published: string
}

/** Returns the chain ids of an uplink. */
export function uplinkChains(id: string): UplinkChains {
  return { inbound: `${id}-in`, outbound: `${id}-out`, published: `${id}-published` }
}

/** Returns the id of the default route through an uplink. */
export function uplinkRoute(id: string): string {
  return `${id}-default`
}

/** Returns whether a route was created for the uplink or tenant link that it leaves through. */
export function isUplinkRoute({ id, port }: Route): boolean {
  return port !== undefined && id.startsWith(uplinkRoute(port))
}

/** Removes an uplink with its port, binding, routes and chains. */
export function removeUplink(draft: Draft, id: string): void {
  draft.delete('uplink', id)
  removeLinkEnd(draft, id)
}

function removeLinkEnd(draft: Draft, id: string): void {
  releaseDevice(draft, { kind: 'port', id })
  releaseChains(draft, Object.values(uplinkChains(id)))
}
