/** The loops that keep this host's compiled policies in step with its addresses and the networks. */

import { isDeepStrictEqual } from 'node:util'
import type { HostEvent } from '../../datapath/link.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onLinks, onStore, type Source } from '../../runtime/trigger.ts'
import { directions } from '../../topology/policy/entry.ts'
import { isOfPolicy } from '../../topology/policy/ids.ts'
import { sharedEntriesOf } from '../../topology/policy/in-force.ts'
import { referrers, siblingsOf } from '../../topology/referrers.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'
import { hasHostPeers, hostAddressesOf, planHostPeers } from '../model/policy/host-peers.ts'
import { renewLists } from '../model/policy/policy.ts'

const limits = {
  /** The interval of periodic passes, which catch missed events. */
  passMs: 60_000,
  /** Until a pass succeeds, `internet` also allows a new public address of the host. */
  retry: { firstMs: 1_000, mostMs: 5_000 },
} as const

/** Updates the peers of this host while a policy uses them. */
export function followHostPeers(
  scope: Scope,
  { store, host, links }: Pick<DriverState, 'store' | 'host' | 'links'>,
  linkEvents: Source<readonly HostEvent[]>,
): void {
  scope.loop({
    name: 'policy-host-peers',
    triggers: [
      onStore(store, affectsPeers),
      onLinks(linkEvents, ({ kind }) => kind === 'address' || kind === 'lost'),
    ],
    retry: limits.retry,
    async pass() {
      if (!hasHostPeers(store, host)) return limits.passMs
      const cidrs = hostAddressesOf(links)()
      if (planHostPeers(store, host, cidrs).length > 0)
        await store.transact((draft) => {
          for (const write of planHostPeers(draft, host, cidrs)) write(draft)
        })
      return limits.passMs
    },
  })
}

function affectsPeers({ kind, id }: Change): boolean {
  return kind === 'network' || (kind === 'chain' && isOfPolicy(id))
}

/**
 * Compiles the lists of this host's containers with several networks again. Another host may have compiled them for a
 * changed stored list before it has seen the container join its second network.
 */
export function followSharedLists(
  scope: Scope,
  { store, host }: Pick<DriverState, 'store' | 'host'>,
): void {
  const shared = (reader: Reader) =>
    referrers(reader, 'endpoint', 'host', host).filter((endpoint) =>
      directions.some((direction) => sharedEntriesOf(reader, endpoint, direction).length > 0),
    )
  const isExpanded = ({ kind, value, before }: Change) =>
    kind === 'endpoint' &&
    value?.host === host &&
    value.writtenPolicy !== undefined &&
    before !== undefined &&
    !isDeepStrictEqual(value.policy, before.policy) &&
    siblingsOf(store, value).length > 0
  scope.loop({
    name: 'policy-shared-lists',
    triggers: [onStore(store, isExpanded)],
    retry: limits.retry,
    async pass() {
      if (shared(store).length > 0)
        await store.transact((draft) => renewLists(draft, shared(draft)))
      return idle
    },
  })
}
