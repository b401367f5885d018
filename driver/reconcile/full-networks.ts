/** Detection of networks on which no further container can start, because all addresses are in use. */
import { addressOf, blockHas, parseAddress, parseBlock } from '../../topology/cidr.ts'
import { type DockerNetwork, isDriver } from '../engine/docker.ts'
import type { Snapshot, Symptom } from './finding.ts'

/** A range of up to four addresses is meant to be full, as on a point-to-point link. */
const prefixLengthMax = 29

/** Returns a problem for each network whose IPv4 ranges are all full. */
export function findFullNetworks(snapshot: Snapshot): readonly Symptom[] {
  return (snapshot.docker ?? [])
    .filter((network) => isDriver(network.driver, snapshot.driver) && isFull(snapshot, network))
    .map(({ id, name: network, ranges = [] }) => ({
      id: `addresses of ${id}`,
      problem: { code: 'address-pool-exhausted', network, ranges },
    }))
}

function isFull({ store }: Snapshot, network: DockerNetwork): boolean {
  const ranges = (network.ranges ?? []).flatMap((range) => parseBlock(range) ?? [])
  if (!ranges.some(({ prefixLength }) => prefixLength <= prefixLengthMax)) return false
  const { bridge, subnets = [] } = store.get('network', network.id) ?? {}
  // Docker 20.10 does not list a gateway that it chose itself.
  const gateways = subnets.map(({ gateway = '' }) => addressOf(gateway))
  // Docker lists only the endpoints on this host.
  const stored = store
    .list('endpoint')
    .filter((endpoint) => store.get('network', endpoint.network)?.bridge === bridge)
    .map(({ address = '' }) => addressOf(address))
  const texts = [
    ...gateways,
    ...network.reserved,
    ...network.endpoints.flatMap((endpoint) => endpoint.addresses),
    ...stored,
  ]
  const used = [...new Set(texts)].flatMap((text) => parseAddress(text) ?? [])
  // The network and broadcast addresses are never assigned.
  const ends = network.subnets
    .flatMap((subnet) => parseBlock(subnet) ?? [])
    .flatMap(({ bits, first, last }) => [first, last].map((value) => ({ bits, value })))
  return ranges.every((range) => {
    const taken = new Set(
      [...used, ...ends].filter((address) => blockHas(range, address)).map(({ value }) => value),
    )
    return BigInt(taken.size) > range.last - range.first
  })
}
