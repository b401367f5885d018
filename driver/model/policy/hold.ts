/**
 * The hold, which closes an endpoint while its filters are unknown or cannot be applied. Its chains drop all traffic
 * except ARP and neighbor discovery, and the DNS proxy answers SERVFAIL, so that clients retry and cache nothing.
 * endpoint/refilter.ts starts and ends a hold.
 */

import { holdChains } from '../../../topology/generated.ts'
import type { Network, Port } from '../../../topology/model.ts'
import { releaseChains } from '../../../topology/release.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { preambleOf } from './policy.ts'
import { numbered } from './security-group.ts'

/** Creates the chains of a hold, and returns them as fields of the endpoint's port. */
export function putHoldChains(
  draft: Draft,
  endpoint: string,
  network: Network,
): Pick<Port, 'inboundChain' | 'outboundChain'> {
  const chains = holdChains(endpoint)
  for (const id of Object.values(chains)) {
    draft.put('chain', { id })
    for (const rule of numbered(id, [...preambleOf(network), [undefined, { kind: 'drop' }]]))
      draft.put('rule', rule)
  }
  return chains
}

/** Deletes the chains of an endpoint's hold, if any. Its port must no longer refer to them. */
export function releaseHoldChains(draft: Draft, endpoint: string): void {
  if (isHeld(draft, endpoint)) releaseChains(draft, Object.values(holdChains(endpoint)))
}

/** Returns whether an endpoint is on hold. */
export function isHeld(reader: Pick<Reader, 'get'>, endpoint: string): boolean {
  return reader.get('chain', holdChains(endpoint).outboundChain) !== undefined
}
