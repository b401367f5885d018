/** The objects that the agents and engines of several hosts write, on any store. */
import { createHash, randomUUID } from 'node:crypto'
import {
  bindEndpoint,
  createEndpoint,
  deleteEndpoint,
  type EndpointPlan,
} from '../../driver/model/endpoint/endpoint.ts'
import { linkNames } from '../../driver/model/endpoint/link-names.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { putNames } from '../../driver/model/policy/peers.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { requestAddress, requestPool } from '../../topology/ipam.ts'
import { zoneMemberId } from '../../topology/schema/host.ts'
import type { Draft } from '../../topology/store/store.ts'

/** Returns a Docker id that depends only on `name`. */
export function idOf(name: string): string {
  return createHash('sha256').update(name).digest('hex')
}

/** Registers the host `hN` in the default zone. */
export function addHost(draft: Draft, id: string, isAlive = true): void {
  draft.put('host', { id, name: id })
  draft.put('tunnelZone', { id: 'default', name: 'default', encapsulation: 'vxlan' })
  const address = `192.0.2.${id.slice(1)}`
  draft.put('zoneMember', { id: zoneMemberId('default', id), zone: 'default', host: id, address })
  if (isAlive) announceAgent(draft, id, '2026-01-01T00:00:00.000Z')
}

/** Creates a host's copy of a network with the subnet 10.`third`.0.0/24, on devices that have `name`. */
export function addNetwork(
  draft: Draft,
  host: string,
  name: string,
  third: number,
  inDocker = name,
): void {
  const subnet = `10.${third}.0.0/24`
  const gateway = `10.${third}.0.1`
  const pool = requestPool(draft, { space: 'midonet-local', subnet })
  requestAddress(draft, pool.id, { address: gateway, gateway: true, host })
  const id = idOf(`${host}${inDocker}`)
  createNetwork(draft, {
    id,
    host: [],
    hostId: host,
    newId: randomUUID,
    options: readNetworkOptions({ 'org.midonet.bridge': name, 'org.midonet.router': name }),
    subnets: [{ subnet, gateway: `${gateway}/24` }],
    subnets6: [],
  })
  putNames(draft, { id, host, names: [name] })
}

/** Starts the container `name` on a host's copy of a network, and returns its address, the lowest free one. */
export function addContainer(
  draft: Draft,
  [host, on, name]: readonly [host: string, network: string, name: string],
  plan: Partial<EndpointPlan> = {},
): string {
  const id = idOf(name)
  const network = idOf(`${host}${on}`)
  const subnet = draft.get('network', network)?.subnets[0]?.subnet ?? ''
  const address = requestAddress(draft, `midonet-local_${subnet.replace('/', '-')}`, {
    host,
    lowest: 0n,
  })
  const endpoint = createEndpoint(draft, {
    id,
    network,
    host,
    address: `${address}/24`,
    address6: undefined,
    mac: undefined,
    securityGroups: [],
    ...plan,
  })
  bindEndpoint(draft, endpoint, linkNames(id).host, `/run/netns/${name}`)
  putNames(draft, { id, host, names: [name] })
  return address
}

/** Removes a container and releases its address. */
export function removeContainer(draft: Draft, name: string): void {
  const address = draft.get('endpoint', idOf(name))?.address?.split('/')[0]
  deleteEndpoint(draft, idOf(name))
  for (const taken of draft.list('address'))
    if (taken.address === address) draft.delete('address', taken.id)
}
