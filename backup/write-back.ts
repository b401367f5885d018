/**
 * The objects that a host has created, copied from a replica into a store that was restored from a backup. As in the
 * restore of a single host (restore.ts), the configuration stays as in the backup, and newer networks and endpoints
 * are added to it. Each step is one small, idempotent transaction.
 *
 * The backup may have an endpoint that is gone, whose address a newer endpoint has. Such an object gives way only if
 * the replica lacks it and its host has not confirmed it since the restore.
 */
import { isDeepStrictEqual } from 'node:util'
import { deleteEndpoint } from '../driver/model/endpoint/endpoint.ts'
import { clearIdleLinks, findIdleLinks, putLink } from '../driver/model/network/gateway-link.ts'
import { syncIsolation } from '../driver/model/network/icc.ts'
import { deleteNetwork } from '../driver/model/network/network.ts'
import { putNames } from '../driver/model/policy/peers.ts'
import { type ListUse, usesOf } from '../driver/model/policy/stored-lists.ts'
import { addressOf } from '../topology/cidr.ts'
import { TopologyError } from '../topology/error.ts'
import { deletePool } from '../topology/ipam.ts'
import type {
  Address,
  Endpoint,
  Kind,
  Network,
  PolicyList,
  Pool,
  Uplink,
} from '../topology/model.ts'
import { withCurrentLists } from '../topology/policy/stored.ts'
import {
  claimsOf,
  referenceMark,
  staticAddressesOf,
  staticEntryMark,
  tunnelKeyMark,
} from '../topology/references.ts'
import { byName, networksOverlapping, poolsOverlapping, referrers } from '../topology/referrers.ts'
import { isEphemeral } from '../topology/schema/host.ts'
import { isOfServicePort } from '../topology/service-port.ts'
import type { Draft, Entry, Reader } from '../topology/store/store.ts'
import { putEntry } from '../topology/store/transfer.ts'
import { bindPort } from '../topology/tunnel.ts'
import { isUplinkRoute, removeUplink, tenantLink } from '../topology/uplink.ts'
import { addressId } from '../topology/validate/pool.ts'
import {
  addNetwork,
  copy,
  copyLinkChains,
  keepEndpoint,
  membershipOf,
  renewPolicy,
} from './restore.ts'

/** The inputs of the write-back of one host's objects. */
export interface WriteBackPlan {
  /** The topology before the restore. */
  readonly replica: Reader
  readonly host: string
  /** Returns whether the objects that the store has for a host may be outdated. */
  readonly isOutdated: (reader: Reader, host: string | undefined) => boolean
}

/** The write-back of one object with its generated parts. */
export interface Step {
  readonly kind: Kind
  readonly id: string
  readonly run: (draft: Draft) => void
}

/** Returns the steps that add a host's objects, in the order in which they must run. */
export function writeBackSteps(plan: WriteBackPlan): readonly Step[] {
  const { replica, host } = plan
  const steps = <T extends { readonly id: string }>(
    kind: Kind,
    values: readonly T[],
    write: (draft: Draft, plan: WriteBackPlan, value: T) => void,
  ) => values.map((value): Step => ({ kind, id: value.id, run: (to) => write(to, plan, value) }))
  const endpoints = referrers(replica, 'endpoint', 'host', host)
  const used = new Set(endpoints.map(({ network }) => network))
  const networks = replica
    .list('network')
    .filter((network) => network.host === host || used.has(network.id))
  const { pools, addresses } = allocationsOf(plan, networks, endpoints)
  const records = [...replica.holders(referenceMark('host', host))].filter(isRecord)
  const proxies = referrers(replica, 'binding', 'host', host).filter(({ id }) =>
    isOfServicePort(id),
  )
  const isOwn = ({ id, host: owner }: ListUse) => owner === host || used.has(id)
  const lists = replica
    .list('policyList')
    .filter(({ id, defaultOf }) => defaultOf?.includes(host) || usesOf(replica, id).some(isOwn))
  return [
    ...steps('host', [{ id: host }], (draft) => copy(draft, 'host', [replica.get('host', host)])),
    ...records.flatMap((entry) => steps(entry.kind, [entry], writeRecord)),
    ...steps('pool', pools, writePool),
    ...steps('address', addresses, writeAddress),
    ...steps('policyList', lists, writeList),
    ...steps('network', networks, writeNetwork),
    ...steps('endpoint', endpoints, writeEndpoint),
    ...steps('binding', proxies, writeServicePort),
    ...steps('port', networks, writeTenantLink),
    ...steps('uplink', referrers(replica, 'uplink', 'host', host), writeUplink),
  ]
}

/**
 * Returns the steps that delete what a host has deleted since the backup. Only the host's own replica proves that. Its
 * networks and pools are left to the reconciler, which asks Docker first.
 */
export function cleanUpSteps(
  { replica, host }: WriteBackPlan,
  restored: Reader,
  hasLink: (name: string) => boolean,
): readonly Step[] {
  const gone = <K extends 'endpoint' | 'uplink'>(kind: K) =>
    referrers(restored, kind, 'host', host).filter(
      (object) => replica.get(kind, object.id) === undefined && !hasLink(object.interface ?? ''),
    )
  const endpoints = gone('endpoint').map((endpoint): Step => {
    const run = (draft: Draft) => {
      deleteEndpoint(draft, endpoint.id)
      for (const { id } of addressesOf(draft, endpoint))
        if (draft.get('address', id)?.host === host && replica.get('address', id)?.host !== host)
          draft.delete('address', id)
    }
    return { kind: 'endpoint', id: endpoint.id, run }
  })
  const uplinks = gone('uplink').map(
    ({ id }): Step => ({ kind: 'uplink', id, run: (draft) => removeUplink(draft, id) }),
  )
  return [...endpoints, ...uplinks]
}

/** Replaces a host's shares of source ports, which its established connections use. */
export function writeShares(draft: Draft, { replica, host }: WriteBackPlan): void {
  const ofHost = (reader: Reader) => reader.list('natShare').filter((share) => share.host === host)
  for (const { id } of ofHost(draft)) draft.delete('natShare', id)
  copy(draft, 'natShare', ofHost(replica))
}

/** Returns whether an object that references a host only describes it, as a zone membership or a public key does. */
function isRecord({ kind }: Entry): boolean {
  return !isEphemeral(kind) && kind !== 'endpoint' && kind !== 'binding' && kind !== 'uplink'
}

function writeRecord(draft: Draft, { replica, isOutdated }: WriteBackPlan, entry: Entry): void {
  if (entry.kind === 'zoneMember' && draft.get('tunnelZone', entry.value.zone) === undefined)
    copy(draft, 'tunnelZone', [replica.get('tunnelZone', entry.value.zone)])
  for (const { mark } of claimsOf(entry))
    for (const { kind, id, value } of [...draft.holders(mark)])
      if (isOutdated(draft, 'host' in value ? value.host : id)) draft.delete(kind, id)
  putEntry(draft, entry)
}

/** Returns the pools and addresses of a host. Another host may have requested a gateway or a Swarm's address. */
function allocationsOf(
  { replica, host }: WriteBackPlan,
  networks: readonly Network[],
  endpoints: readonly Endpoint[],
) {
  const gateways = networks
    .flatMap(({ subnets, subnets6 }) => [...subnets, ...subnets6])
    .flatMap(({ gateway }) => addressesOf(replica, { address: gateway }))
  const addresses = new Set([
    ...gateways,
    ...replica.list('address').filter((address) => address.host === host),
    ...endpoints
      .filter(({ network }) => replica.get('network', network)?.swarm === true)
      .flatMap((endpoint) => addressesOf(replica, endpoint)),
  ])
  const pools = new Set([...addresses].flatMap(({ pool }) => replica.get('pool', pool) ?? []))
  return { pools: [...pools], addresses: [...addresses] }
}

/** Returns the allocations of an endpoint's addresses in any address space. */
function addressesOf(
  reader: Reader,
  { address, address6 }: Pick<Endpoint, 'address' | 'address6'>,
): readonly Address[] {
  return [address, address6]
    .flatMap((cidr) => cidr ?? [])
    .flatMap((cidr) =>
      poolsOverlapping(reader, cidr).flatMap(
        ({ id }) => reader.get('address', addressId(id, addressOf(cidr))) ?? [],
      ),
    )
}

function writePool(draft: Draft, { replica, isOutdated }: WriteBackPlan, pool: Pool): void {
  const stored = draft.get('pool', pool.id)
  if (stored !== undefined) {
    draft.put('pool', { ...stored, references: Math.max(stored.references, pool.references) })
    return
  }
  for (const { id, space } of poolsOverlapping(draft, pool.subnet)) {
    if (space !== pool.space || replica.get('pool', id) !== undefined) continue
    const held = referrers(draft, 'address', 'pool', id)
    if (held.every(({ host }) => isOutdated(draft, host))) deletePool(draft, id)
  }
  draft.put('pool', pool)
}

function writeAddress(draft: Draft, { host, isOutdated }: WriteBackPlan, address: Address): void {
  const stored = draft.get('address', address.id)
  if (stored?.gateway === true && address.gateway) return
  if (stored !== undefined && !isOutdated(draft, stored.host)) return
  const isOrphan = draft.get('removedHost', address.host) !== undefined
  draft.put('address', isOrphan ? { ...address, host } : address)
}

/** Adds a stored list that the backup lacks. The others stay as in the backup. */
function writeList(draft: Draft, _: WriteBackPlan, list: PolicyList): void {
  if (draft.get('policyList', list.id) === undefined) draft.put('policyList', list)
}

function writeNetwork(draft: Draft, plan: WriteBackPlan, network: Network): void {
  const { replica, isOutdated } = plan
  if (draft.get('network', network.id) === undefined) {
    for (const other of rivalsOf(draft, replica, network))
      if (replica.get('network', other.id) === undefined && isOutdated(draft, other.host))
        deleteNetwork(draft, other.id)
    const isDisplaced =
      namesakesOf(draft, replica, network).length > 0 ||
      rivalsOf(draft, replica, network).some(({ router }) => router === network.router)
    // If the backup's configuration keeps other devices of these names, the network moves to them.
    if (isDisplaced) addNetwork(draft, network)
    else copyNetwork(draft, replica, network)
  }
  writeNames(draft, plan, network.id)
}

function devicesOf({ bridge, router, provider }: Network) {
  const routers = [router, provider].flatMap((id) => id ?? [])
  return [
    { kind: 'bridge', id: bridge },
    ...routers.map((id) => ({ kind: 'router', id }) as const),
  ] as const
}

/** Returns the devices that have the names of a network's missing devices. */
function namesakesOf(reader: Reader, replica: Reader, network: Network) {
  return devicesOf(network).flatMap(({ kind, id }) => {
    const name = reader.get(kind, id) === undefined ? replica.get(kind, id)?.name : undefined
    const other = name === undefined ? undefined : byName(reader, kind, name)
    return other === undefined ? [] : [{ kind, id: other.id }]
  })
}

/** Returns the networks that a network has replaced: those on namesakes of its devices, or with its addresses. */
function rivalsOf(reader: Reader, replica: Reader, network: Network): readonly Network[] {
  const { host, router, routerPort, subnets, subnets6 } = network
  const overlapping = [...subnets, ...subnets6]
    .flatMap(({ subnet }) => networksOverlapping(reader, subnet))
    .filter((other) =>
      router !== undefined && other.router === router
        ? other.routerPort !== routerPort
        : other.host === host && replica.get('network', other.id) === undefined,
    )
  const onNamesakes = namesakesOf(reader, replica, network).flatMap(({ kind, id }) =>
    referrers(reader, 'network', kind, id),
  )
  return [...overlapping, ...onNamesakes]
}

/** Adds a network with the ids of its devices and ports, on which its uplinks and tracked connections depend. */
function copyNetwork(draft: Draft, replica: Reader, network: Network): void {
  for (const { kind, id } of devicesOf(network)) {
    if (draft.get(kind, id) !== undefined) continue
    const name = replica.get(kind, id)?.name
    const device = { id, adminUp: true, ...(name !== undefined && { name }) }
    if (kind === 'router') draft.put(kind, device)
    else draft.put(kind, { ...device, mtu: replica.get(kind, id)?.mtu ?? network.mtu })
  }
  if (referrers(draft, 'network', 'port', network.routerPort).length === 0) {
    clearIdleLinks(draft, network, findIdleLinks(draft, network, network))
    putLink(draft, network)
  }
  draft.put('network', network)
  syncIsolation(draft, network.bridge)
}

function writeNames(draft: Draft, { replica }: WriteBackPlan, id: string): void {
  const names = replica.get('dockerName', id)
  if (names !== undefined && !isDeepStrictEqual(names, draft.get('dockerName', id)))
    putNames(draft, names)
}

function writeEndpoint(draft: Draft, plan: WriteBackPlan, given: Endpoint): void {
  const { replica, isOutdated } = plan
  const endpoint = withCurrentLists(draft, given)
  const { id } = endpoint
  const stored = draft.get('endpoint', id)
  const port = replica.get('port', id)
  const bridge = draft.get('network', endpoint.network)?.bridge
  if (bridge === undefined)
    throw new TopologyError('MISSING_REFERENCE', 'its network is not in the store')
  const filtersOf = (reader: Reader, version: Endpoint) => [
    membershipOf(reader, version),
    version.policy,
    version.checksNames,
  ]
  if (stored && !isDeepStrictEqual(filtersOf(draft, stored), filtersOf(replica, endpoint)))
    deleteEndpoint(draft, id)
  for (const name of port?.kind === 'bridge' ? staticAddressesOf(port) : [])
    for (const holder of [...draft.holders(staticEntryMark(bridge, name))]) {
      const other = draft.get('endpoint', holder.id)
      if (other === undefined || replica.get('endpoint', other.id) !== undefined) continue
      if (isOutdated(draft, other.host)) deleteEndpoint(draft, other.id)
    }
  const isNew = draft.get('port', id) === undefined
  keepEndpoint(draft, replica, endpoint)
  if (isNew) renewPolicy(draft, endpoint)
  writeBinding(draft, plan, id)
  writeNames(draft, plan, id)
}

/** Copies a binding. It keeps its tunnel key, which established flows carry, unless another port has that key. */
function writeBinding(draft: Draft, { replica }: WriteBackPlan, id: string): void {
  const binding = replica.get('binding', id)
  if (binding === undefined) return
  const { tunnelKey = 0, ...keyless } = binding
  const isTaken = [...draft.holders(tunnelKeyMark(tunnelKey))].some((holder) => holder.id !== id)
  draft.delete('binding', id)
  bindPort(draft, isTaken ? keyless : binding)
}

function writeServicePort(
  draft: Draft,
  plan: WriteBackPlan,
  { id }: { readonly id: string },
): void {
  copy(draft, 'bridge', [plan.replica.get('bridge', id)])
  copy(draft, 'port', [plan.replica.get('port', id)])
  writeBinding(draft, plan, id)
}

/** Copies a missing link to a provider router. The gateway updates the rules of an existing link. */
function writeTenantLink(draft: Draft, { replica }: WriteBackPlan, { router }: Network): void {
  const { id, peer } = tenantLink(router ?? '')
  if (replica.get('port', id) === undefined || draft.get('port', id) !== undefined) return
  copy(draft, 'port', [replica.get('port', peer)])
  copyLinkEnd(draft, replica, id)
}

/** Copies an uplink with its NAT rules, so that established connections keep their addresses. */
function writeUplink(draft: Draft, plan: WriteBackPlan, uplink: Uplink): void {
  if (draft.get('uplink', uplink.id)?.hostAddress !== uplink.hostAddress)
    removeUplink(draft, uplink.id)
  copyLinkEnd(draft, plan.replica, uplink.id)
  writeBinding(draft, plan, uplink.id)
  draft.put('uplink', uplink)
}

function copyLinkEnd(draft: Draft, replica: Reader, id: string): void {
  copyLinkChains(draft, replica, id)
  if (draft.get('port', id) === undefined) copy(draft, 'port', [replica.get('port', id)])
  copy(draft, 'route', referrers(replica, 'route', 'port', id).filter(isUplinkRoute))
}
