import { hostname } from 'node:os'
import { isDeepStrictEqual } from 'node:util'
import createDebug from 'debug'
import { followEndpoints } from '../../cluster/settings.ts'
import type { HostEvent, Links, MonitoredLinks } from '../../datapath/link.ts'
import { Poller } from '../../driver/poller.ts'
import { errorMessage } from '../../text/error.ts'
import { serveEarlierAgents } from '../../topology/address-group.ts'
import type { DeletionGuard } from '../../topology/deletion-guard.ts'
import { announceAgent } from '../../topology/host-format.ts'
import type { Binding, Host } from '../../topology/model.ts'
import { claimsOf } from '../../topology/references.ts'
import { marked } from '../../topology/referrers.ts'
import { isTunnelKey, tunnelKeysLike, zoneMemberId } from '../../topology/schema/host.ts'
import type { EtcdAccess } from '../../topology/store/etcd/client.ts'
import type { WriteBack } from '../../topology/store/etcd/store.ts'
import { openStore } from '../../topology/store/open.ts'
import type { Change, Draft, Store } from '../../topology/store/store.ts'
import { bindPort } from '../../topology/tunnel.ts'
import type { Settings } from '../settings.ts'
import { defaultZone, joinDefaultZone } from './underlay.ts'

const log = createDebug('midonet:host')

/** The interfaces that the agent or Docker creates. They are transient and never carry tunnels. */
const managedInterface =
  /^(lo|m[npub][0-9a-f]{11}|veth.*|docker0|br-[0-9a-f]{12}|midonet.*|mt-(?!wg$).*)$/

const since = new Date(performance.timeOrigin).toISOString()

/** The delay of an update, which combines a burst of events, and the delay after a failure. */
const delays = { updateMs: 200, retryMs: 2_000 } as const

/** The interval of checks without an event. A new host name causes none. */
const idleMs = 60_000

type HostLinks = Pick<Links, 'list' | 'addresses' | 'addresses6'>

/** Opens the configured store on behalf of `host`. @throws StoreError */
export function openHostStore(
  settings: Settings,
  host: string | undefined,
  held?: DeletionGuard,
  leaseMs?: number,
  writeBack?: WriteBack,
): Promise<Store> {
  return openStore(settings.store, {
    host,
    held,
    leaseMs,
    writeBack,
    ...etcdAccessOf(settings),
    ...(host !== undefined && {
      replicaDir: `${settings.stateDir}/replica`,
      currentEndpoints: followEndpoints(settings.stateDir, host),
    }),
  })
}

/** Returns the configured TLS files and credentials for etcd. */
export function etcdAccessOf(settings: Settings): Omit<EtcdAccess, 'endpoints'> {
  return {
    caFile: settings.storeCa,
    certFile: settings.storeCert,
    keyFile: settings.storeKey,
    user: settings.storeUser,
    password: settings.storePassword,
  }
}

/** Lists the host's interfaces and their addresses, sorted by name. */
export function interfacesOf(links: HostLinks): NonNullable<Host['interfaces']> {
  const own = links.list().filter(({ name }) => !managedInterface.test(name))
  const addresses = [...links.addresses(), ...links.addresses6()].filter(
    ({ interface: name, cidr }) => !managedInterface.test(name) && !cidr.startsWith('fe80:'),
  )
  return own
    .slice(0, 256)
    .map(({ name, mtu, up, carrier, mac }) => ({
      name,
      mtu,
      up,
      // WireGuard and other layer 3 interfaces have no MAC address.
      ...(mac !== '' && !/^(00:){5}00$/.test(mac) && { mac }),
      // The addresses of an interface that cannot carry packets must not be chosen for tunnels.
      addresses: (up && carrier !== false ? addresses : [])
        .flatMap((one) => (one.interface === name ? [one.cidr] : []))
        .slice(0, 64),
    }))
    .sort((a, b) => (a.name < b.name ? -1 : 1))
}

/**
 * Writes the host record and its liveness, and assigns tunnel keys to the host's ports that need one. Returns false
 * if it must be repeated, because the host was removed or a running host has its underlay address.
 */
export async function registerHost(store: Store, host: Host, underlay?: string): Promise<boolean> {
  let problem: string | undefined
  const { value: isComplete } = await store.transact((draft) => {
    if (draft.get('removedHost', host.id) !== undefined) return false
    draft.put('host', host)
    problem = underlay === undefined ? undefined : joinDefaultZone(draft, host, underlay)
    announceAgent(draft, host.id, since)
    for (const fact of draft.list('portActive')) {
      const isHere = draft.get('binding', fact.id)?.host === host.id
      if (fact.host === host.id && !isHere) draft.delete('portActive', fact.id)
    }
    const own = draft.list('binding').filter((binding) => binding.host === host.id)
    const keys = new Set<number>()
    for (const binding of own)
      if (hasKey(binding, keys)) keys.add(binding.tunnelKey ?? 0)
      else bindPort(draft, keyless(binding))
    return claimZoneAddress(draft, host.id)
  })
  if (problem !== undefined) console.error(`midonet: ${problem}`)
  return isComplete
}

/**
 * Takes the host's address in the default zone over from a host that is down, which it has probably replaced. If that
 * host is running, this host leaves the zone instead, and the result is false.
 */
function claimZoneAddress(draft: Draft, host: string): boolean {
  const value = draft.get('zoneMember', zoneMemberId(defaultZone, host))
  if (value === undefined) return true
  for (const { mark } of claimsOf({ kind: 'zoneMember', id: value.id, value }))
    for (const other of marked(draft, 'zoneMember', mark)) {
      if (other.host === host) continue
      const isAlive = draft.get('hostAlive', other.host) !== undefined
      draft.delete('zoneMember', isAlive ? value.id : other.id)
      if (isAlive) return false
    }
  return true
}

/** The inputs of `followHost`. */
export interface HostWatchSettings {
  /** Returns the current host record. */
  readonly describe: () => Host
  readonly links: Pick<MonitoredLinks, 'watch'>
  readonly underlay: string | undefined
  /** True if the store already has the current host record. */
  readonly isKnown: boolean
  /** Overrides the delays in tests. */
  readonly delayMs?: number
}

/**
 * Updates the host record whenever the interfaces change, or if the first registration failed. The underlay
 * interface may appear after the agent has started, and an interface that will be bound to a port may have no
 * address. Returns a function that stops the updates.
 */
export function followHost(store: Store, view: HostWatchSettings): () => void {
  const { describe, links, underlay, delayMs } = view
  let known = view.isKnown ? store.get('host', describe().id) : undefined
  const poller = new Poller(async () => {
    try {
      const host = describe()
      if (isDeepStrictEqual(host, known)) return idleMs
      if (store.problem !== undefined) return delayMs ?? delays.retryMs
      if (!(await registerHost(store, host, underlay))) return delayMs ?? delays.retryMs
      known = host
      return idleMs
    } catch (error) {
      log('cannot update the host record: %s', errorMessage(error))
      return delayMs ?? delays.retryMs
    }
  })
  poller.start(delayMs ?? delays.updateMs)
  const stopWatching = links.watch((events) => {
    if (events.some(affectsRecord)) poller.within(delayMs ?? delays.updateMs)
  })
  const { id } = describe()
  const stopServing = serveEarlierAgents(store, () => id)
  // The record returns when a removed host is admitted again. A restored one may list outdated interfaces.
  const isOutdated = (one: Change) =>
    one.kind === 'recovery' || (one.kind === 'host' && one.id === id && !one.value)
  const stopRestoring = store.watch(({ changes }) => {
    if (!changes.some(isOutdated)) return
    known = undefined
    poller.within(delayMs ?? delays.updateMs)
  })
  return () => {
    poller.stop()
    stopRestoring()
    stopWatching()
    stopServing()
  }
}

function affectsRecord(event: HostEvent): boolean {
  if (event.kind === 'address') return !managedInterface.test(event.interface)
  if (event.kind !== 'link') return event.kind === 'lost'
  return [event.before, event.link].some((link) => link && !managedInterface.test(link.name))
}

/** Returns the current record of this host. */
export function thisHost(id: string, links: HostLinks): Host {
  return { id, name: hostname(), interfaces: interfacesOf(links) }
}

/**
 * Returns true if the binding's tunnel key is usable. A key from an earlier version may have the flood bit
 * set, or differ from the key of another local port only in its flag bits.
 */
function hasKey({ tunnelKey }: Binding, others: ReadonlySet<number>): boolean {
  if (tunnelKey === undefined || !isTunnelKey(tunnelKey)) return false
  return !tunnelKeysLike(tunnelKey).some((like) => others.has(like))
}

function keyless({ tunnelKey: _key, ...binding }: Binding): Binding {
  return binding
}
