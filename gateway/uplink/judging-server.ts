/** The published ports whose server distinguishes containers from the host (topology/policy/local-containers.ts). */
import { holdChains } from '../../topology/generated.ts'
import type { Vip } from '../../topology/model.ts'
import { judgesClients } from '../../topology/policy/local-containers.ts'
import { staticEntryMark } from '../../topology/references.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { attachedNetworks } from './link.ts'

/** Returns whether the target of a port mapping, which is an endpoint or a VIP of a router, is such a server. */
export function isJudgingServer(reader: Reader, router: string, target: string): boolean {
  const vip = reader.get('vip', target)
  if (vip !== undefined) return hasJudgingMember(reader, router, vip)
  // A hold can end in an ingress list, which opens the port before the host's rules can follow.
  const isHeld = reader.get('chain', holdChains(target).outboundChain) !== undefined
  return isHeld || judgesClients(reader.get('endpoint', target))
}

function hasJudgingMember(reader: Reader, router: string, { pool }: Vip): boolean {
  const members = referrers(reader, 'poolMember', 'balancerPool', pool)
  // The first member gets connections before the host's rules can follow.
  if (members.every(({ status }) => status === 'inactive')) return true
  return attachedNetworks(reader, router).some(({ bridge }) =>
    members.some(({ address }) =>
      [...reader.holders(staticEntryMark(bridge, address))].some(({ id }) =>
        judgesClients(reader.get('endpoint', id)),
      ),
    ),
  )
}
