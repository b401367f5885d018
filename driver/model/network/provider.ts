/** Lookup and creation of the provider router, through which a network's router reaches external networks. */

import type { Network, Router } from '../../../topology/model.ts'
import { byName, referrers } from '../../../topology/referrers.ts'
import type { Draft } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import type { NetworkOptions } from '../options/options.ts'

/** The part of a network plan that selects the provider. */
interface ProviderPlan {
  readonly options: Pick<NetworkOptions, 'provider'>
  readonly newId: () => string
}

type Provided = Pick<Network, 'provider' | 'ownsProvider'>

/**
 * Returns the provider fields of a new network. A router has at most one provider. Later networks on the
 * router may omit the option, but must not name a different provider.
 * @throws DriverError code `CONFLICT`
 */
export function findProvider(draft: Draft, plan: ProviderPlan, router: Router): Provided {
  const name = plan.options.provider
  const networks = referrers(draft, 'network', 'router', router.id)
  const sibling = networks.find((network) => network.router === router.id)
  const known = sibling?.provider === undefined ? undefined : draft.get('router', sibling.provider)
  if (name === undefined && known === undefined) return {}
  if (known !== undefined && sibling !== undefined) {
    if (name !== undefined && name !== known.name) throw otherProvider(router, known, name)
    return { provider: known.id, ownsProvider: sibling.ownsProvider ?? false }
  }
  const isProvider = networks.some((network) => network.provider === router.id)
  if (sibling !== undefined || isProvider) throw otherProvider(router, undefined, name ?? '')
  const device = byName(draft, 'router', name ?? '')
  if (device === undefined) return { provider: plan.newId(), ownsProvider: true }
  const users = referrers(draft, 'network', 'router', device.id)
  const user = users.find((network) => network.provider === device.id)
  const owner = users.find((network) => network.router === device.id)
  if (owner?.provider !== undefined) throw otherProvider(device, undefined, name ?? '')
  return {
    provider: device.id,
    ownsProvider: (user?.ownsProvider ?? false) || (owner?.ownsRouter ?? false),
  }
}

/** Creates the provider router if it does not exist. */
export function putProvider(draft: Draft, { provider }: Network, name: string | undefined): void {
  if (provider === undefined || draft.get('router', provider) !== undefined) return
  draft.put('router', { id: provider, adminUp: true, ...(name !== undefined && { name }) })
}

function otherProvider(router: Router, known: Router | undefined, name: string): DriverError {
  const has = known === undefined ? 'has an uplink or a provider' : `has provider ${known.name}`
  const what = `midonet: router ${router.name ?? router.id.slice(0, 12)} ${has} already`
  return new DriverError(
    'CONFLICT',
    `${what} and cannot use ${name}; remove org.midonet.provider, or choose another router`,
  )
}
