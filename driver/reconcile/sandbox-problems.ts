/** Detection of wrong addresses and missing routes inside the network namespaces of containers. */

import { setImmediate } from 'node:timers/promises'
import { isIpv6 } from '../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../topology/endpoint.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { isVipRoute } from '../dns/vip-routes.ts'
import type { ReadSandbox, SandboxState, Snapshot, Symptom } from './finding.ts'

/** Reads the namespace of each container for which `isDue` is true, and returns the problems. */
export async function findSandboxProblems(
  { store, containers = [] }: Snapshot,
  read: ReadSandbox,
  isDue: (id: string) => boolean,
): Promise<readonly Symptom[]> {
  const names = new Map(
    containers.flatMap(({ name, endpoints }) => endpoints.map(({ id }) => [id, name] as const)),
  )
  const holders = new Map(
    store
      .list('endpoint')
      .flatMap((endpoint) =>
        addressesOfEndpoint(endpoint).map((address) => [keyOf(store, endpoint, address), endpoint]),
      ),
  )
  const hasIpv6 = ({ network }: Endpoint) => store.get('network', network)?.subnets6.length !== 0
  const symptoms: Symptom[] = []
  for (const { id, name: container, config, endpoints } of containers) {
    if (config?.usesKernelStack !== true || !isDue(id)) continue
    // The exceptions to source validation exist for containers that manage their addresses themselves.
    const own = endpoints.flatMap((endpoint) => store.get('endpoint', endpoint.id) ?? [])
    if (own.some(({ allowedAddresses }) => allowedAddresses !== undefined)) continue
    const path = own.find(({ sandbox }) => sandbox !== undefined)?.sandbox
    let state: ReturnType<ReadSandbox> | undefined
    try {
      state = path === undefined ? undefined : read(path, own.some(hasIpv6))
    } catch (error) {
      const component = `container ${container}`
      symptoms.push({
        id,
        problem: { code: 'check-failed', component, reason: errorMessage(error) },
      })
    }
    if (typeof state !== 'object') continue
    const holderOf = (endpoint: Endpoint, address: string) => {
      const holder = holders.get(keyOf(store, endpoint, address))
      if (holder === undefined || own.some((endpoint) => endpoint.id === holder.id))
        return undefined
      const name = names.get(holder.id) ?? store.get('dockerName', holder.id)?.names[0]
      return `container ${name ?? holder.id.slice(0, 12)}`
    }
    for (const endpoint of own) {
      const problem = problemOf(store, { container, endpoint, state, holderOf })
      if (problem !== undefined) symptoms.push({ id, problem })
    }
    // Reading a namespace blocks, and Docker's calls must not wait for all containers.
    await setImmediate()
  }
  return symptoms
}

interface SandboxEndpoint {
  readonly container: string
  readonly endpoint: Endpoint
  readonly state: SandboxState
  /** Names the other container to which an address on the endpoint's bridge belongs. */
  readonly holderOf: (endpoint: Endpoint, address: string) => string | undefined
}

function problemOf(
  store: Reader,
  { container, endpoint, state, holderOf }: SandboxEndpoint,
): Symptom['problem'] | undefined {
  const own = state.interfaces.find(({ mac }) => mac === endpoint.mac)
  // A missing or disabled interface is a problem of the link.
  if (own?.isUp !== true) return undefined
  // A container may turn IPv6 off, so only its first address is required.
  const [address] = addressesOfEndpoint(endpoint)
  if (address === undefined) return undefined
  if (!state.interfaces.some(({ addresses }) => addresses.includes(address)))
    return { code: 'container-address-missing', container, address }
  for (const address of own.addresses) {
    const other = holderOf(endpoint, address)
    if (other !== undefined)
      return { code: 'address-duplicate', container, address: address, other }
  }
  const network = store.get('network', endpoint.network)
  if (network?.gatewayMode !== 'virtual' || network.internal) return undefined
  const subnets = isIpv6(address) ? network.subnets6 : network.subnets
  if (!subnets.some(({ gateway }) => gateway !== undefined)) return undefined
  // A VPN client may replace the default route with two halves, or with a route to its server alone.
  const hasRoute = state.gatewayRoutes.some(
    (dst) => isIpv6(dst) === isIpv6(address) && !isVipRoute(dst),
  )
  return hasRoute ? undefined : { code: 'container-route-missing', container }
}

function keyOf(store: Reader, { network }: Endpoint, address: string): string {
  return `${store.get('network', network)?.bridge} ${address}`
}
