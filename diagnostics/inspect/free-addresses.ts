/** The number of addresses that further containers can get. */
import { addressOf, blockHas, parseAddress, requireBlock } from '../../topology/cidr.ts'
import type { Network } from '../../topology/model.ts'
import { deviceMark } from '../../topology/references.ts'
import { marked, referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'

/** Counts them for each IPv4 subnet. Docker's own IPAM does not report `--ip-range` to a driver. */
export function freeAddressesOf(
  reader: Reader,
  { bridge, subnets }: Network,
): readonly { readonly subnet: string; readonly count: number }[] {
  const endpoints = marked(reader, 'network', deviceMark('bridge', bridge)).flatMap(({ id }) =>
    referrers(reader, 'endpoint', 'network', id),
  )
  const taken = [
    ...endpoints.map(({ address }) => address),
    ...subnets.map(({ gateway }) => gateway),
  ].flatMap((cidr) => (cidr && parseAddress(addressOf(cidr))) || [])
  return subnets.map(({ subnet }) => {
    const { range = subnet } = reader.list('pool').find((pool) => pool.subnet === subnet) ?? {}
    const whole = requireBlock(subnet)
    const block = requireBlock(range)
    // The network and broadcast addresses are not assignable.
    const ends = Number(block.first === whole.first) + Number(block.last === whole.last)
    const used = taken.filter((address) => blockHas(block, address)).length
    return { subnet, count: Math.max(0, Number(block.last - block.first) + 1 - ends - used) }
  })
}
