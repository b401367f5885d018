/**
 * Detection of the differences between Docker, the store and the kernel that only an operator can correct. These
 * functions are pure.
 */

import type { Link } from '../../datapath/link.ts'
import { canonicalAddress } from '../../topology/cidr.ts'
import type { Endpoint, PortMapping } from '../../topology/model.ts'
import { hasPrefix } from '../container/label-keys.ts'
import type { PortBinding } from '../container/record.ts'
import { type DockerNetwork, isDriver } from '../engine/docker.ts'
import type { Snapshot, Symptom } from './finding.ts'
import type { RunningContainer } from './inventory.ts'
import { findPolicyProblems } from './policy-problems.ts'

/** Returns the problems of Docker's networks and containers. */
export function findContainerProblems(snapshot: Snapshot): readonly Symptom[] {
  const managed =
    snapshot.docker?.filter(
      ({ driver, failure }) => isDriver(driver, snapshot.driver) && failure === undefined,
    ) ?? []
  const links = new Map(snapshot.links.map((link) => [link.name, link]))
  return [
    ...managed.flatMap((network) => findNetworkProblems(snapshot, network)),
    ...(snapshot.containers ?? []).flatMap((container) => [
      ...findLinkProblems(snapshot, container, links),
      ...findUnpublished(snapshot, container),
    ]),
    ...findPolicyProblems(snapshot),
  ]
}

function findNetworkProblems(
  { store, stale, uninspected }: Snapshot,
  docker: DockerNetwork,
): Symptom[] {
  const { id, name: network, swarm, endpoints, labels = {} } = docker
  const running = endpoints.filter((endpoint) => stale?.has(endpoint.id) !== true)
  if (store.get('network', id) === undefined) {
    // A Swarm network is stored only when its first task starts.
    if (swarm === true && running.length === 0) return []
    const containers = running.map(({ container }) => container)
    return [{ id, problem: { code: 'networks-not-in-store', networks: [network], containers } }]
  }
  const holders = new Map(
    running
      .filter((endpoint) => store.get('endpoint', endpoint.id) !== undefined)
      .flatMap(({ container, addresses }) =>
        addresses.map((address) => [address, container] as const),
      ),
  )
  const missing = endpoints.flatMap(({ id, container, addresses }): Symptom[] => {
    const reason = uninspected?.get(id)
    if (reason !== undefined)
      return [
        {
          id,
          problem: { code: 'docker-inspection-failed', object: `container ${container}`, reason },
        },
      ]
    if (stale?.has(id))
      return [
        {
          id,
          problem: {
            code: 'endpoint-stale',
            container,
            network,
            networkId: docker.id.slice(0, 12),
          },
        },
      ]
    if (store.get('endpoint', id) !== undefined) return []
    // The store has only one endpoint for an address, so the other container has lost its endpoint.
    const address = addresses.find((address) => holders.has(address))
    if (address === undefined)
      return [{ id, problem: { code: 'container-endpoint-missing', container, network } }]
    const other = `container ${holders.get(address)}`
    return [{ id, problem: { code: 'address-duplicate', container, address, other } }]
  })
  // Drivers never receive the labels of a network, so the user has probably meant options.
  const ignored = Object.keys(labels)
    .filter(hasPrefix)
    .map(
      (label): Symptom => ({
        id: label,
        problem: { code: 'network-label-ignored', network, label },
      }),
    )
  return [...missing, ...ignored]
}

function findLinkProblems(
  { store }: Snapshot,
  { name: container, endpoints }: RunningContainer,
  links: ReadonlyMap<string, Link>,
): Symptom[] {
  return endpoints.flatMap(({ id, networkName: network }): Symptom[] => {
    const link = store.get('endpoint', id)?.interface
    if (link === undefined) return []
    const found = links.get(link)
    // Docker lists the endpoint of a running container only when it is complete, so no grace period applies.
    const at = { id: `link of ${id}` }
    if (found === undefined)
      return [{ ...at, problem: { code: 'container-link-missing', container, network, link } }]
    if (!found.up)
      return [{ ...at, problem: { code: 'container-link-down', container, network, link } }]
    if (found.carrier === false && found.peerElsewhere)
      return [{ ...at, problem: { code: 'container-interface-down', container, network } }]
    return []
  })
}

function findUnpublished({ store }: Snapshot, running: RunningContainer): Symptom[] {
  const { name: container, config, published = [] } = running
  const own = running.endpoints.flatMap(({ id }) => store.get('endpoint', id) ?? [])
  const networks = own.flatMap(({ network }) => store.get('network', network) ?? [])
  const [first] = own
  // An endpoint without an interface is leaving, and Docker publishes the ports on its gateway bridge itself.
  if (first === undefined || own.some((endpoint) => endpoint.interface === undefined)) return []
  if (networks.some(({ gatewayMode }) => gatewayMode === 'docker')) return []
  const ports = (config?.bindings ?? [])
    .filter(
      (binding) =>
        !published.includes(`${binding.port}/${binding.protocol}`) && !isServed(own, binding),
    )
    .map(formatBinding)
  if (ports.length === 0) return []
  const isInternal = networks.every(({ internal }) => internal)
  const problem = { code: 'port-not-published', container, ports, isInternal } as const
  return [{ id: first.id, others: own.map(({ id }) => id), problem }]
}

function isServed(endpoints: readonly Endpoint[], binding: PortBinding): boolean {
  const [least = 1, most = least] = (binding.hostPort || '1-65535').split('-').map(Number)
  const address = canonicalAddress(binding.hostAddress)
  const serves = ({ protocol, port, hostPort, hostAddress }: PortMapping) =>
    protocol === binding.protocol &&
    port === binding.port &&
    hostPort >= least &&
    hostPort <= most &&
    (address === '' || address === canonicalAddress(hostAddress))
  return endpoints.some(({ publications }) => publications.some(serves))
}

/** Formats a binding as the argument of `docker run -p`. */
function formatBinding({ protocol, port, hostAddress, hostPort }: PortBinding): string {
  const address = hostAddress.includes(':') ? `[${hostAddress}]` : hostAddress
  return `${address && `${address}:`}${hostPort}${(address || hostPort) && ':'}${port}/${protocol}`
}
