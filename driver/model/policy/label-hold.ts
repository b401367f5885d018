/**
 * The hold on endpoints whose container may have a security group label.
 *
 * Docker does not identify the container of an endpoint to the driver, so labels are known only after the
 * container has started. Until then, the endpoint accepts no new inbound connections. Egress stays open,
 * because most held containers have no label. An endpoint with its host's default egress list keeps that list,
 * and is held by an empty ingress list.
 */

import { holdChains } from '../../../topology/generated.ts'
import type { Endpoint } from '../../../topology/model.ts'
import { otherEndpointsOf } from '../../../topology/policy/in-force.ts'
import { releaseChains } from '../../../topology/release.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { hasOnlyHostDefault } from './effective.ts'
import { releasePolicy, renewLists } from './policy.ts'
import { memberRules, numbered } from './security-group.ts'

function rulesOf(id: string) {
  const { outboundChain, inboundChain } = holdChains(id)
  // Matching on the direction makes the datapath track the connection, so that its replies pass.
  const egress = numbered(inboundChain, [[{ flow: { is: 'return' } }, { kind: 'accept' }]])
  return [...memberRules(outboundChain, []), ...egress]
}

/** Puts an endpoint on hold, unless its options have given it chains. */
export function hold(draft: Draft, id: string): void {
  const chains = holdChains(id)
  const endpoint = draft.get('endpoint', id)
  if (endpoint !== undefined && hasOnlyHostDefault(endpoint)) {
    if (endpoint.policy?.observes !== true) {
      // The unused chain only records the hold.
      draft.put('chain', { id: chains.outboundChain })
      setClosed(draft, endpoint, true)
      return
    }
    // In observe mode, a list would not close the endpoint, and the default denies nothing.
    dropHostDefault(draft, endpoint)
  }
  const port = draft.get('port', id)
  if (port === undefined || (port.inboundChain ?? port.outboundChain) !== undefined) return
  for (const chain of Object.values(chains)) draft.put('chain', { id: chain })
  for (const rule of rulesOf(id)) draft.put('rule', rule)
  draft.put('port', { ...port, ...chains })
}

/** Removes an endpoint's hold, if any. The port may already be deleted. */
export function liftHold(draft: Draft, id: string): void {
  if (!isHeld(draft, id)) return
  const port = draft.get('port', id)
  const chains = holdChains(id)
  if (port !== undefined) {
    const { inboundChain, outboundChain, ...bare } = port
    draft.put('port', {
      ...bare,
      ...(inboundChain && inboundChain !== chains.inboundChain && { inboundChain }),
      ...(outboundChain && outboundChain !== chains.outboundChain && { outboundChain }),
    })
  }
  releaseChains(draft, Object.values(chains))
  const endpoint = draft.get('endpoint', id)
  if (endpoint !== undefined && hasOnlyHostDefault(endpoint)) setClosed(draft, endpoint, false)
}

/**
 * Prepares an endpoint for the groups of its label, which replace the host's default egress list. Returns undefined if
 * the endpoint keeps that list and stays closed, because an image must not be able to leave the list with a label.
 */
export function openForLabel(draft: Draft, id: string, isTrusted: boolean): Endpoint | undefined {
  liftHold(draft, id)
  const endpoint = draft.get('endpoint', id)
  if (endpoint === undefined || !hasOnlyHostDefault(endpoint)) return endpoint
  if (isTrusted) return dropHostDefault(draft, endpoint)
  setClosed(draft, endpoint, true)
  return undefined
}

function setClosed(draft: Draft, endpoint: Endpoint, isClosed: boolean): void {
  const { ingress: _, ...open } = endpoint.policy ?? {}
  const next = { ...endpoint, policy: isClosed ? { ...open, ingress: [] } : open }
  draft.put('endpoint', next)
  renewLists(draft, [next])
}

function dropHostDefault(draft: Draft, endpoint: Endpoint): Endpoint {
  const { policy, writtenPolicy: _, ...rest } = endpoint
  const next = { ...rest, ...(policy?.observes === true && { policy: { observes: true } }) }
  draft.put('endpoint', next)
  const port = draft.get('port', next.id)
  if (port !== undefined) {
    const { inboundChain: __, outboundChain: ___, ...bare } = port
    draft.put('port', bare)
    releasePolicy(draft, port)
  }
  renewLists(draft, otherEndpointsOf(draft, next))
  return next
}

/** Returns whether an endpoint is on hold. */
export function isHeld(reader: Pick<Reader, 'get'>, id: string): boolean {
  return reader.get('chain', holdChains(id).outboundChain) !== undefined
}
