/**
 * The hold on endpoints whose container may have a security group label.
 *
 * Docker does not identify the container of an endpoint to the driver, so labels are known only after the
 * container has started. Until then, the endpoint accepts no new inbound connections. Egress stays open,
 * because most held containers have no label.
 */

import { holdChains } from '../../../topology/generated.ts'
import { releaseChains } from '../../../topology/release.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { memberRules, numbered } from './security-group.ts'

function rulesOf(id: string) {
  const { outboundChain, inboundChain } = holdChains(id)
  // Matching on the direction makes the datapath track the connection, so that its replies pass.
  const egress = numbered(inboundChain, [[{ flow: { is: 'return' } }, { kind: 'accept' }]])
  return [...memberRules(outboundChain, []), ...egress]
}

/** Puts an endpoint on hold, unless its port already has chains. */
export function hold(draft: Draft, id: string): void {
  const port = draft.get('port', id)
  if (port === undefined || (port.inboundChain ?? port.outboundChain) !== undefined) return
  const chains = holdChains(id)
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
}

/** Returns whether an endpoint is on hold. */
export function isHeld(reader: Pick<Reader, 'get'>, id: string): boolean {
  return reader.get('chain', holdChains(id).outboundChain) !== undefined
}
