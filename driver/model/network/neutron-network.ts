/**
 * Containers on a Neutron network. Both Docker and Neutron allocate addresses, so containers must stay
 * outside Neutron's allocation pools. The plugin then reserves their addresses (neutron/status-report.ts), so
 * that a user cannot request them explicitly.
 */

import { Cloud, findObject } from '../../../api/neutron-objects/cloud.ts'
import { keys } from '../../../api/neutron-objects/key.ts'
import { Records } from '../../../api/neutron-objects/records.ts'
import {
  blockHas,
  canonicalAddress,
  formatBlock,
  parseAddress,
  parseBlock,
} from '../../../topology/cidr.ts'
import type { Network } from '../../../topology/model.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'

/** Returns whether a bridge represents a Neutron network. */
export function isNeutronBridge(reader: Reader, bridge: string): boolean {
  return findObject(reader, 'networks', bridge) !== undefined
}

/** Checks that a Docker network matches its Neutron network's subnets. @throws DriverError code `INVALID_OPTION` */
export function checkNeutronNetwork(draft: Draft, network: Network): void {
  const invalid = (problem: string) =>
    new DriverError(
      'INVALID_OPTION',
      `midonet: network ${network.bridge} is managed by Neutron: ${problem}`,
    )
  const option = Object.keys(network.options).find((key) =>
    /\.(router|provider|enable_icc)$/.test(key),
  )
  if (option !== undefined)
    throw invalid(`configure its routers and filters in Neutron, and remove ${option}`)
  const neutronSubnets = new Cloud(new Records(draft)).find('subnets', keys.network(network.bridge))
  for (const { subnet, gateway = '' } of [...network.subnets, ...network.subnets6]) {
    const block = parseBlock(subnet)
    const same = neutronSubnets.find(
      ({ cidr }) => block !== undefined && cidr === formatBlock(block),
    )
    if (same === undefined)
      throw invalid(
        `it has no subnet ${subnet}; use --subnet ${neutronSubnets.map(({ cidr }) => cidr).join(' or ') || 'CIDR'}`,
      )
    if (same.gateway_ip !== undefined && same.gateway_ip !== addressOf(gateway))
      throw invalid(`use --gateway ${same.gateway_ip}, the gateway of ${subnet}`)
  }
}

/** Rejects an address that Neutron has assigned or may assign. @throws DriverError code `CONFLICT` */
export function checkNeutronAddress(draft: Draft, bridge: string, cidr: string | undefined): void {
  const text = addressOf(cidr ?? '')
  const address = parseAddress(text)
  if (address === undefined || !isNeutronBridge(draft, bridge)) return
  const cloud = new Cloud(new Records(draft))
  const holder = cloud.holderOf(bridge, text)
  if (holder !== undefined)
    throw new DriverError(
      'CONFLICT',
      `midonet: Neutron has assigned ${text} to ${holder}; choose another address with --ip`,
    )
  const numberOf = (ip: string) => parseAddress(ip)?.value ?? 0n
  for (const subnet of cloud.find('subnets', keys.network(bridge))) {
    const block = parseBlock(subnet.cidr)
    if (block === undefined || !blockHas(block, address)) continue
    for (const { start, end } of subnet.allocation_pools) {
      if (address.value < numberOf(start) || address.value > numberOf(end)) continue
      const problem = `midonet: ${text} is in Neutron's allocation pool ${start} to ${end}`
      throw new DriverError(
        'CONFLICT',
        `${problem}; create the network with an --ip-range outside of it`,
      )
    }
  }
}

function addressOf(cidr: string): string {
  return canonicalAddress(cidr.replace(/\/.*/, ''))
}
