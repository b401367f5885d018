/** What this host says of itself in the topology, and opening the store as this host. */

import { readFileSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import createDebug from 'debug'
import type { Links } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import { serveEarlierAgents } from '../../topology/address-group.ts'
import type { HeldRemovals } from '../../topology/deletion-guard.ts'
import { announceAgent } from '../../topology/host-format.ts'
import type { Binding, Host } from '../../topology/model.ts'
import { isTunnelKey, tunnelKeysLike } from '../../topology/schema/host.ts'
import type { EtcdAccess } from '../../topology/store/etcd/client.ts'
import { openStore } from '../../topology/store/open.ts'
import type { Store } from '../../topology/store/store.ts'
import { bindPort } from '../../topology/tunnel.ts'
import type { Settings } from '../settings.ts'
import { joinDefaultZone } from './underlay.ts'

const log = createDebug('midonet:host')

/** Interfaces that the agent or Docker made: they come and go, and no tunnel runs over them. */
const madeByUs = /^(lo|m[npub][0-9a-f]{11}|veth.*|docker0|br-[0-9a-f]{12}|midonet.*|mt-.*)$/

/** What the kernel says of each interface, linux/Documentation/ABI/testing/sysfs-class-net. */
const interfaceFolder = '/sys/class/net'

const since = new Date(performance.timeOrigin).toISOString()

/** How often the host looks whether it is still what it said. */
const lookMs = 2_000
/**
 * At most this part of the time is spent on looking: the kernel lets it wait, and all that this
 * thread does with it, while many links are made.
 */
const lookPart = 1 / 50

/** Opens the store of the settings for host `host`. @throws StoreError */
export function openHostStore(
  settings: Settings,
  host: string | undefined,
  held?: HeldRemovals,
  leaseMs?: number,
): Promise<Store> {
  return openStore(settings.store, {
    host,
    held,
    leaseMs,
    ...etcdAccessOf(settings),
    ...(host !== undefined && { replicaDir: `${settings.stateDir}/replica` }),
  })
}

/** How the settings say that etcd is reached. */
export function etcdAccessOf(settings: Settings): Omit<EtcdAccess, 'endpoints'> {
  return {
    caFile: settings.storeCa,
    certFile: settings.storeCert,
    keyFile: settings.storeKey,
    user: settings.storeUser,
    password: settings.storePassword,
  }
}

/** The host's own interfaces with their addresses, in order of name. */
export function interfacesOf(links: Pick<Links, 'list'>): NonNullable<Host['interfaces']> {
  const addresses = networkInterfaces()
  return links
    .list()
    .filter(({ name }) => !madeByUs.test(name))
    .slice(0, 256)
    .map(({ name, mtu, up, mac }) => ({
      name,
      mtu,
      up,
      ...(mac !== undefined && !/^(00:){5}00$/.test(mac) && { mac }),
      addresses: (addresses[name] ?? [])
        .filter(({ address }) => !address.startsWith('fe80:'))
        .flatMap(({ cidr }) => cidr ?? [])
        .slice(0, 64),
    }))
    .sort((a, b) => (a.name < b.name ? -1 : 1))
}

/**
 * Writes what the host is, that it is alive, and tunnel keys of its ports that have none. Without
 * the store (its replica is used) it is written when the agent starts the next time.
 */
export async function registerHost(store: Store, host: Host, underlay?: string): Promise<void> {
  let problem: string | undefined
  await store.transact((draft) => {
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
  })
  if (problem !== undefined) console.error(`midonet: ${problem}`)
}

/** What `followHost` looks at, and how often. */
export interface HostView {
  /** The host as it is now. */
  readonly describe: () => Host
  /** Its interfaces as a text to compare; a short look that comes before the whole one. */
  readonly glance?: () => string
  readonly underlay: string | undefined
  /** The store has what the host is. */
  readonly isKnown: boolean
  readonly everyMs?: number
}

/**
 * Says anew what the host is when its interfaces have changed: that of the underlay may come after
 * the agent, and one that is to be a port has no address at all. Also when the store could not be reached
 * at first. Returns what ends it.
 */
export function followHost(store: Store, view: HostView): () => void {
  const { describe, glance = glanceAtInterfaces, underlay, everyMs = lookMs } = view
  let known = view.isKnown ? glance() : undefined
  let isWriting = false
  const look = async () => {
    const now = glance()
    if (isWriting || now === known || store.problem !== undefined) return
    isWriting = true
    try {
      await registerHost(store, describe(), underlay)
      known = now
    } catch (error) {
      log('not written: %s', errorMessage(error))
    } finally {
      isWriting = false
    }
  }
  const next = (pauseMs: number) =>
    setTimeout(() => {
      const begun = performance.now()
      void look()
      timer = next(Math.max(everyMs, (performance.now() - begun) / lookPart))
    }, pauseMs)
  let timer = next(everyMs)
  const stopServing = serveEarlierAgents(store, () => describe().id)
  return () => {
    clearTimeout(timer)
    stopServing()
  }
}

/** Reads files rather than asking by netlink, which would wait for whoever makes links. */
function glanceAtInterfaces(): string {
  const addresses = networkInterfaces()
  // Of this process's own network, which /sys may not be.
  const lines = readFileSync('/proc/self/net/dev', 'utf8').split('\n').slice(2)
  return lines
    .map((line) => line.split(':')[0]?.trim() ?? '')
    .filter((name) => name !== '' && !madeByUs.test(name))
    .sort()
    .flatMap((name) => [
      name,
      ...['mtu', 'flags', 'address'].map((file) => readAttribute(name, file)),
      ...(addresses[name] ?? []).map(({ cidr }) => cidr),
    ])
    .join(' ')
}

/** Empty when the interface has gone since. */
function readAttribute(name: string, file: string): string {
  try {
    return readFileSync(`${interfaceFolder}/${name}/${file}`, 'utf8').trim()
  } catch {
    return ''
  }
}

/** The host as it is now. */
export function thisHost(id: string, links: Pick<Links, 'list'>): Host {
  return { id, name: hostname(), interfaces: interfacesOf(links) }
}

/**
 * Keys that earlier versions gave out may have the bit that says of a flood, or differ from another
 * port's of the host in the errand only.
 */
function hasKey({ tunnelKey }: Binding, others: ReadonlySet<number>): boolean {
  if (tunnelKey === undefined || !isTunnelKey(tunnelKey)) return false
  return !tunnelKeysLike(tunnelKey).some((like) => others.has(like))
}

function keyless({ tunnelKey: _key, ...binding }: Binding): Binding {
  return binding
}
