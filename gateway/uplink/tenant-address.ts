/** Addresses of the links between tenant routers and provider routers. */

import { formatIp, networkOf } from '../../packet/address.ts'
import { addressOf } from '../../topology/cidr.ts'
import type { RouterPort } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { tenantLink } from '../../topology/uplink.ts'
import { toCidr } from './link.ts'

/** Returns the tenant's end of its link to the provider, which applies NAT, or undefined if there is no link. */
export function tenantPortOf(reader: Reader, router: string): RouterPort | undefined {
  const port = reader.get('port', tenantLink(router).id)
  return port?.kind === 'router' ? port : undefined
}

/** Returns the SNAT address of a tenant. */
export function tenantAddressOf(
  reader: Reader,
  router: string,
  field: 'addresses' | 'addresses6' = 'addresses',
): string | undefined {
  const [cidr] = tenantPortOf(reader, router)?.[field] ?? []
  return cidr === undefined ? undefined : addressOf(cidr)
}

/** Returns the provider's address in the /30 of a tenant's port. */
export function providerAddressOf({ addresses }: RouterPort): string {
  return formatIp(networkOf(toCidr(addresses[0] ?? '')) + 1)
}
