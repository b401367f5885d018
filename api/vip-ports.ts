/** The refusal of a change that publishes a VIP on a host port which is in use on the agent's host. */
import type { Vip } from '../topology/model.ts'
import type { Draft, Store } from '../topology/store/store.ts'
import { describeVip, listVipPorts, type VipPort } from '../topology/vip-port.ts'
import { ApiError } from './error.ts'

/** The lookup of the container or process that has a port of the agent's host. */
export interface PortOwnerLookup {
  ownerOf(protocol: Vip['protocol'], hostPort: number): Promise<string | undefined>
}

/** Checks the ports that a change adds. @throws ApiError code `CONFLICT` */
export async function checkVipPorts(
  store: Store,
  owners: PortOwnerLookup,
  apply: (draft: Draft) => unknown,
): Promise<void> {
  let added: readonly VipPort[] = []
  await store.check((draft) => {
    const before = new Set(listVipPorts(draft).map(({ key }) => key))
    apply(draft)
    const all = listVipPorts(draft)
    added = all.filter(({ key }) => !before.has(key))
    for (const port of added) {
      const other = all.find(
        ({ key, protocol, hostPort }) =>
          hostPort === port.hostPort && protocol === port.protocol && key !== port.key,
      )
      if (other !== undefined) throw portTaken(port, describeVip(draft, other.vip))
    }
  })
  for (const port of added) {
    const owner = await owners.ownerOf(port.protocol, port.hostPort)
    if (owner !== undefined) throw portTaken(port, owner)
  }
}

function portTaken({ hostPort, protocol }: VipPort, owner: string): ApiError {
  return new ApiError(
    'CONFLICT',
    `host port ${hostPort}/${protocol} is in use by ${owner}; free the port, or publish another one`,
  )
}
