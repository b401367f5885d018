/** Validation of the options `host_ipv4` and `host_ipv6` of a new network. */
import type { Links } from '../../../datapath/link.ts'
import { addressOf, isWithin } from '../../../topology/cidr.ts'
import { byName, referrers } from '../../../topology/referrers.ts'
import { sourceAddressKeys, sourceAddressOf } from '../../../topology/source-address.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import type { NetworkPlan } from './network.ts'
import { isNeutronBridge } from './neutron-network.ts'

/** The ranges whose addresses are not valid beyond the host or its link. */
const localRanges = ['127.0.0.0/8', '::1/128', 'fe80::/10']

/** Rejects a source address that this host could not apply. @throws DriverError code `INVALID_OPTION` */
export function checkSourceAddresses(reader: Reader, links: Links, plan: NetworkPlan): void {
  for (const family of [4, 6] as const) {
    const address = sourceAddressOf({ options: plan.options.given }, family)
    if (address === undefined) continue
    const obstacle = findObstacle(reader, plan, family)
    const problem =
      obstacle === undefined
        ? checkAddress(family === 4 ? links.addresses() : links.addresses6(), address)
        : `${obstacle}; remove this option`
    if (problem === undefined) continue
    const what = `midonet: option ${sourceAddressKeys[family]}=${address}`
    throw new DriverError('INVALID_OPTION', `${what}: ${problem}`)
  }
}

/** Returns the reason for which the host does not translate a network's traffic of one IP version. */
function findObstacle(reader: Reader, plan: NetworkPlan, family: 4 | 6): string | undefined {
  const { internal, gatewayMode, provider, router = '', bridge = '' } = plan.options
  if (internal) return 'an internal network has no egress'
  if (gatewayMode === 'docker')
    return "with org.midonet.gateway=docker, Docker's gateway bridge translates egress traffic"
  if (plan.swarm === true) return 'the nodes of a Swarm have different addresses'
  if ((family === 4 ? plan.subnets : plan.subnets6).length === 0)
    return `the network has no IPv${family} subnet`
  const routerId = byName(reader, 'router', router)?.id
  const hasProvider = referrers(reader, 'network', 'router', routerId).some(
    (network) => network.router === routerId && network.provider !== undefined,
  )
  if (provider !== undefined || hasProvider)
    return 'the host cannot distinguish the networks behind a provider router'
  if (isNeutronBridge(reader, byName(reader, 'bridge', bridge)?.id ?? bridge))
    return 'the router of a Neutron network translates its egress traffic'
  return undefined
}

function checkAddress(assigned: ReturnType<Links['addresses']>, address: string) {
  if (localRanges.some((range) => isWithin(address, range)))
    return 'other hosts cannot reply to this address; use the address of an external interface'
  if (assigned.some(({ cidr }) => addressOf(cidr) === address)) return undefined
  return 'this host does not have the address; assign it to an interface first'
}
