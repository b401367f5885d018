/** Registration of this host and its interfaces in the topology. */

import { readFileSync } from 'node:fs'
import { hostname, networkInterfaces } from 'node:os'
import createDebug from 'debug'
import type { Links } from '../../datapath/link.ts'
import { errorMessage } from '../../text/error.ts'
import { serveEarlierAgents } from '../../topology/address-group.ts'
import type { DeletionGuard } from '../../topology/deletion-guard.ts'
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

/** The interfaces that the agent or Docker creates. They are transient and never carry tunnels. */
const managedInterface = /^(lo|m[npub][0-9a-f]{11}|veth.*|docker0|br-[0-9a-f]{12}|midonet.*|mt-.*)$/

/** The kernel's interface attributes (linux/Documentation/ABI/testing/sysfs-class-net). */
const interfaceFolder = '/sys/class/net'

const since = new Date(performance.timeOrigin).toISOString()

/** The interval between two checks for interface changes. */
const checkMs = 2_000
/**
 * The largest share of time to spend on these checks. A check blocks the main thread while the kernel is busy
 * creating links.
 */
const checkShare = 1 / 50

/** Opens the configured store on behalf of `host`. @throws StoreError */
export function openHostStore(
  settings: Settings,
  host: string | undefined,
  held?: DeletionGuard,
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
export function interfacesOf(links: Pick<Links, 'list'>): NonNullable<Host['interfaces']> {
  const addresses = networkInterfaces()
  return links
    .list()
    .filter(({ name }) => !managedInterface.test(name))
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

/** Writes the host record and its liveness, and assigns tunnel keys to the host's ports that need one. */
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

/** The inputs of `followHost`. */
export interface HostWatchSettings {
  /** Returns the current host record. */
  readonly describe: () => Host
  /** Returns a cheap fingerprint of the interfaces. `describe` is only called when it changes. */
  readonly fingerprint?: () => string
  readonly underlay: string | undefined
  /** True if the store already has the current host record. */
  readonly isKnown: boolean
  readonly everyMs?: number
}

/**
 * Updates the host record whenever the interfaces change, or if the first registration failed. The underlay
 * interface may appear after the agent has started, and an interface that will be bound to a port may have no
 * address. Returns a function that stops the updates.
 */
export function followHost(store: Store, view: HostWatchSettings): () => void {
  const { describe, fingerprint = fingerprintInterfaces, underlay, everyMs = checkMs } = view
  let known = view.isKnown ? fingerprint() : undefined
  let isWriting = false
  const check = async () => {
    const now = fingerprint()
    if (isWriting || now === known || store.problem !== undefined) return
    isWriting = true
    try {
      await registerHost(store, describe(), underlay)
      known = now
    } catch (error) {
      log('cannot update the host record: %s', errorMessage(error))
    } finally {
      isWriting = false
    }
  }
  const next = (pauseMs: number) =>
    setTimeout(() => {
      const begun = performance.now()
      void check()
      timer = next(Math.max(everyMs, (performance.now() - begun) / checkShare))
    }, pauseMs)
  let timer = next(everyMs)
  const stopServing = serveEarlierAgents(store, () => describe().id)
  return () => {
    clearTimeout(timer)
    stopServing()
  }
}

/** Computes the fingerprint from files, because a netlink dump blocks while another process creates links. */
function fingerprintInterfaces(): string {
  const addresses = networkInterfaces()
  // This file describes the process's network namespace, whereas /sys may describe another.
  const lines = readFileSync('/proc/self/net/dev', 'utf8').split('\n').slice(2)
  return lines
    .map((line) => line.split(':')[0]?.trim() ?? '')
    .filter((name) => name !== '' && !managedInterface.test(name))
    .sort()
    .flatMap((name) => [
      name,
      ...['mtu', 'flags', 'address'].map((file) => readAttribute(name, file)),
      ...(addresses[name] ?? []).map(({ cidr }) => cidr),
    ])
    .join(' ')
}

/** Reads an attribute. The result is empty if the interface no longer exists. */
function readAttribute(name: string, file: string): string {
  try {
    return readFileSync(`${interfaceFolder}/${name}/${file}`, 'utf8').trim()
  } catch {
    return ''
  }
}

/** Returns the current record of this host. */
export function thisHost(id: string, links: Pick<Links, 'list'>): Host {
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
