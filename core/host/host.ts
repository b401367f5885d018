/** The record of this host in the store: its name, its interfaces, its liveness and its place in the default zone. */
import { hostname } from 'node:os'
import { isDeepStrictEqual } from 'node:util'
import type { HostEvent, Links, MonitoredLinks } from '../../datapath/link.ts'
import { hasTunnelPrefix, isVethName, wireGuardInterface } from '../../names/interface-name.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onLinks, onStore } from '../../runtime/trigger.ts'
import { isStoreOutage, StoreError } from '../../topology/error.ts'
import { announceAgent } from '../../topology/host-format.ts'
import type { Binding, Host } from '../../topology/model.ts'
import { claimsOf } from '../../topology/references.ts'
import { marked, referrers } from '../../topology/referrers.ts'
import { zoneMemberId } from '../../topology/schema/host.ts'
import type { Change, Draft, Store } from '../../topology/store/store.ts'
import { bindPort } from '../../topology/tunnel.ts'
import { tunnelKeysLike } from '../../topology/tunnel-key.ts'
import { defaultZone, joinDefaultZone, type Translation } from './underlay.ts'

/** Returns true for the interfaces that the agent or Docker creates. They are transient and never carry tunnels. */
function isManagedInterface(name: string): boolean {
  if (hasTunnelPrefix(name)) return name !== wireGuardInterface
  return isVethName(name) || /^(lo|veth.*|docker0|br-[0-9a-f]{12}|midonet.*)$/.test(name)
}

const since = new Date(performance.timeOrigin).toISOString()

/** The delay of an update, which combines a burst of events, and the delay after a failure. */
const delays = { updateMs: 200, retryMs: 2_000 } as const

/** A record that is overwritten this often shows that two running machines have one id. */
const contest = { times: 3, withinMs: 60_000 } as const

/** The interval of checks without an event. A new host name causes none. */
const idleMs = 60_000

type HostLinks = Pick<Links, 'list' | 'addresses' | 'addresses6'>

/** Lists the host's interfaces and their addresses, sorted by name. */
export function interfacesOf(links: HostLinks): NonNullable<Host['interfaces']> {
  const own = links.list().filter(({ name }) => !isManagedInterface(name))
  const addresses = [...links.addresses(), ...links.addresses6()].filter(
    ({ interface: name, cidr }) => !isManagedInterface(name) && !cidr.startsWith('fe80:'),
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
        .flatMap((address) => (address.interface === name ? [address.cidr] : []))
        .slice(0, 64),
    }))
    .sort((a, b) => (a.name < b.name ? -1 : 1))
}

/**
 * Writes the host record and its liveness, and assigns tunnel keys to the host's ports that need one. Returns false
 * if it must be repeated, because the host was removed or a running host has its underlay address.
 */
async function registerHost(
  { store, underlay, nat }: HostRecordDependencies,
  host: Host,
): Promise<boolean> {
  let problem: string | undefined
  const { value: isComplete } = await store.transact((draft) => {
    if (draft.get('removedHost', host.id) !== undefined) return false
    draft.put('host', { ...draft.get('host', host.id), ...host })
    problem = underlay === undefined ? undefined : joinDefaultZone(draft, host, underlay, nat)
    announceAgent(draft, host.id, since)
    for (const active of draft.list('portActive')) {
      const isHere = draft.get('binding', active.id)?.host === host.id
      if (active.host === host.id && !isHere) draft.delete('portActive', active.id)
    }
    const own = referrers(draft, 'binding', 'host', host.id)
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

/** The dependencies of `followHost`. */
export interface HostRecordDependencies {
  readonly store: Store
  readonly hostId: string
  readonly links: HostLinks & Pick<MonitoredLinks, 'watch'>
  /** The setting `underlay`, or undefined if the host must not join the default zone. */
  readonly underlay: string | undefined
  readonly nat?: Translation | undefined
}

/**
 * Registers the host, and updates its record whenever the interfaces change. The underlay interface may appear after
 * the agent has started, and an interface that will be bound to a port may have no address.
 */
export async function followHost(
  scope: Scope,
  dependencies: HostRecordDependencies,
): Promise<void> {
  const { store, hostId, links } = dependencies
  // If the store is unavailable, the previous record remains until the loop can update it.
  const first = thisHost(hostId, links)
  const isKnown = await registerHost(dependencies, first).catch((error) => {
    if (!(error instanceof StoreError)) throw error
    console.error(`midonet: ${error.message}`)
    return false
  })
  let known = isKnown ? first : undefined
  // The record returns when a removed host is admitted again. A restored one may list outdated interfaces.
  const invalidates = ({ kind, id, value }: Change) => {
    const isOutdated = kind === 'recovery' || (kind === 'host' && id === hostId && !value)
    if (isOutdated) known = undefined
    return isOutdated
  }
  // Another machine with this host's id writes its own interfaces and start time.
  let overwritten: readonly number[] = []
  const recent = () => overwritten.filter((ms) => scope.clock.now() - ms < contest.withinMs)
  const isOverwritten = (change: Change) => {
    if (change.kind !== 'hostAlive' || change.id !== hostId) return false
    if (known === undefined || (change.value?.since ?? since) === since) return false
    known = undefined
    overwritten = [...recent(), scope.clock.now()].slice(-contest.times)
    scope.health.recordRepair("this host's record was written by another machine, and is restored")
    return true
  }
  scope.addProblems("the host's record", () =>
    recent().length < contest.times ? [] : [{ code: 'host-id-shared' }],
  )
  scope.loop({
    name: 'host-record',
    triggers: [
      onLinks(links, affectsRecord, delays.updateMs),
      onStore(store, invalidates, delays.updateMs),
      onStore(store, isOverwritten, delays.retryMs),
    ],
    firstMs: delays.updateMs,
    retry: { firstMs: delays.retryMs, mostMs: delays.retryMs },
    async pass() {
      const host = thisHost(hostId, links)
      if (isDeepStrictEqual(host, known)) return idleMs
      if (store.problem !== undefined) return delays.retryMs
      try {
        if (!(await registerHost(dependencies, host))) return delays.retryMs
      } catch (error) {
        if (isStoreOutage(store, error)) return delays.retryMs
        throw error
      }
      known = host
      return idleMs
    },
  })
}

function affectsRecord(event: HostEvent): boolean {
  if (event.kind === 'address') return !isManagedInterface(event.interface)
  if (event.kind !== 'link') return event.kind === 'lost'
  return [event.before, event.link].some((link) => link && !isManagedInterface(link.name))
}

/** Returns the current record of this host. */
export function thisHost(id: string, links: HostLinks): Host {
  return { id, name: hostname(), interfaces: interfacesOf(links) }
}

/** Returns whether a binding has a tunnel key that differs from the others in more than its action bits. */
function hasKey({ tunnelKey }: Binding, others: ReadonlySet<number>): boolean {
  return tunnelKey !== undefined && !tunnelKeysLike(tunnelKey).some((like) => others.has(like))
}

function keyless({ tunnelKey: _key, ...binding }: Binding): Binding {
  return binding
}
