/** The loop that keeps the policy peers `host` and `internet` in step with the host's addresses and the networks. */
import type { HostEvent } from '../../datapath/link.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onLinks, onStore, type Source } from '../../runtime/trigger.ts'
import { isOfPolicy } from '../../topology/policy/ids.ts'
import type { Change } from '../../topology/store/store.ts'
import type { DriverState } from '../context.ts'
import { hasHostPeers, hostAddressesOf, planHostPeers } from '../model/policy/host-peers.ts'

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
