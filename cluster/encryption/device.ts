/**
 * The WireGuard interface and its peers. Only differences are written, so a restart of the agent disturbs no
 * session. Each peer may use only its inner address, which makes the source of a tunnel packet authentic.
 */
import type { Links } from '../../datapath/link.ts'
import { NetlinkError } from '../../datapath/linux/netlink.ts'
import { listUnreachable, setUnreachable } from '../../datapath/linux/unreachable-route.ts'
import {
  changeWireGuard,
  createWireGuard,
  type DeviceChange,
  type PeerState,
  readWireGuard,
  wireGuardPort,
} from '../../datapath/linux/wireguard.ts'
import { wireGuardInterface as name } from '../../names/interface-name.ts'
import type { Clock } from '../../runtime/clock.ts'
import { addressOf, hostCidr, subnetOf } from '../../topology/cidr.ts'
import type { HostKey } from '../../topology/model.ts'
import { EncryptionError } from './error.ts'
import type { KeyPair } from './key.ts'
import type { PeerStatus } from './status.ts'

/** The timers of WireGuard peers. */
export const limits = {
  /** The interval of keepalives, which hold a NAT mapping open. */
  keepaliveS: 25,
  /** WireGuard renews a session after two minutes, and rejects it after three. */
  sessionS: 180,
  /** How long a host's previous endpoint is replaced. After that, the new one is probably unreachable from here. */
  moveMs: 60_000,
} as const

/** The desired state of the interface. */
export interface DevicePlan {
  readonly key: KeyPair
  /** The inner address with its prefix length. */
  readonly address: string
  /** Undefined while the underlay interface is missing. */
  readonly mtu: number | undefined
  readonly peers: readonly HostKey[]
  /** True if the store may have lost objects, so that no peer may be removed for being absent. */
  readonly keepsPeers: boolean
}

/** The MTU on Ethernet over either IP version. */
const safeMtu = 1420

/** Returns whether a peer has a session. */
export function hasSession(peer: PeerState | undefined, nowS = Date.now() / 1000): boolean {
  return peer !== undefined && peer.handshakeS > 0 && nowS - peer.handshakeS < limits.sessionS
}

/** A host's stored endpoint, as an earlier pass has seen it. */
export interface Stored {
  readonly endpoint: string
  /** The endpoint that it has replaced. The kernel must not return to that one before `untilMs`. */
  readonly previous?: { readonly endpoint: string; readonly untilMs: number }
}

/** A move that has not held: the host still sends from its previous endpoint. */
export interface FailedMove {
  readonly id: string
  readonly endpoint: string
  readonly previous: string
}

/** Returns the stored endpoints by host, for the next call of `planPeers`. `nowMs` is monotonic. */
export function rememberEndpoints(
  applied: ReadonlyMap<string, Stored>,
  peers: readonly HostKey[],
  nowMs: number,
): ReadonlyMap<string, Stored> {
  return new Map(
    peers.map(({ id, endpoint }) => {
      const last = applied.get(id) ?? { endpoint }
      const previous = { endpoint: last.endpoint, untilMs: nowMs + limits.moveMs }
      return [id, last.endpoint === endpoint ? last : { endpoint, previous }]
    }),
  )
}

/** Returns the moves that are no longer repeated, although the kernel uses the previous endpoint. */
export function findFailedMoves(
  peers: readonly Pick<PeerStatus, 'id' | 'endpoint'>[],
  applied: ReadonlyMap<string, Stored>,
  nowMs: number,
): readonly FailedMove[] {
  return peers.flatMap(({ id, endpoint: used }) => {
    const { endpoint = '', previous } = applied.get(id) ?? {}
    const hasFailed = previous && previous.endpoint === used && nowMs >= previous.untilMs
    return hasFailed ? { id, endpoint, previous: previous.endpoint } : []
  })
}

/**
 * Returns the changes that turn the kernel's peers into the wanted ones. The kernel learns a peer's endpoint from its
 * packets. That endpoint is replaced only if it has no session, or if the host has moved. One packet on the previous
 * path undoes a move, and both hosts would then stay on that path, so the move is repeated.
 */
export function planPeers(
  found: readonly PeerState[],
  { peers, keepsPeers }: Pick<DevicePlan, 'peers' | 'keepsPeers'>,
  applied: ReadonlyMap<string, Stored>,
  nowMs: number,
  wallS = Date.now() / 1000,
): readonly DeviceChange[] {
  const byKey = new Map(found.map((peer) => [peer.publicKey, peer]))
  const byAddress = new Map(found.map((peer) => [peer.allowed.join(), peer]))
  const changes = peers.flatMap(({ id, publicKey, address, endpoint: stored }): DeviceChange[] => {
    const allowed = hostCidr(addressOf(address))
    const known = byKey.get(publicKey)
    // After a rotation, the host is still where its previous key was.
    const before = known ?? byAddress.get(allowed)
    const { endpoint: last = stored, previous } = applied.get(id) ?? {}
    const isBack = previous && previous.endpoint === before?.endpoint && nowMs < previous.untilMs
    const hasMoved = last !== stored || isBack
    const endpoint = hasSession(before, wallS) && !hasMoved ? before?.endpoint : stored
    const { keepaliveS } = limits
    const isRouted = known?.allowed.join() === allowed
    if (isRouted && known.keepaliveS === keepaliveS && known.endpoint === endpoint) return []
    const peer = { publicKey, allowed: isRouted ? undefined : [allowed], endpoint, keepaliveS }
    // Enabling the persistent keepalive sends one at once, which moves the other host to the new path too.
    const silent = { ...peer, endpoint: undefined, keepaliveS: 0 }
    return (hasMoved && known ? [silent, peer] : [peer]).map((settings) => ({
      kind: 'peer',
      peer: settings,
    }))
  })
  const wanted = new Set(peers.map(({ publicKey }) => publicKey))
  const revoked = keepsPeers ? [] : found.filter(({ publicKey }) => !wanted.has(publicKey))
  return [...changes, ...revoked.map(({ publicKey }) => ({ kind: 'remove', publicKey }) as const)]
}

/** Maintains the interface. */
export class Device {
  readonly #links: Links
  readonly #clock: Pick<Clock, 'now'>
  /** The stored endpoints by host, as of the last call of `apply`. */
  #endpoints: ReadonlyMap<string, Stored> = new Map()
  #applied: Pick<DevicePlan, 'address'> | undefined

  constructor(links: Links, clock: Pick<Clock, 'now'>) {
    this.#links = links
    this.#clock = clock
  }

  get exists(): boolean {
    return this.#links.find(name)?.kind === 'wireguard'
  }

  /** The interface's address with its prefix length, or the last one if the interface has been removed. */
  get address(): string | undefined {
    return this.#applied?.address ?? this.#addresses()[0]
  }

  /** Reads the peers from the kernel. */
  peers(): readonly PeerState[] {
    try {
      return this.exists ? readWireGuard(name).peers : []
    } catch (error) {
      // The interface has just been deleted.
      if (error instanceof NetlinkError && error.code === 'ENODEV') return []
      throw error
    }
  }

  failedMoves(peers: readonly PeerStatus[]): readonly FailedMove[] {
    return findFailedMoves(peers, this.#endpoints, this.#clock.now())
  }

  /** Applies a plan. Returns whether that undid a change by other software. @throws Error from the kernel */
  apply(plan: DevicePlan): boolean {
    const { key, address, mtu } = plan
    const links = this.#links
    const subnet = subnetOf(address)
    const isKnown = this.#applied?.address === address
    const lacksRoute = setUnreachable(subnet, true)
    if (!isKnown) removeRoutesExcept(subnet)
    const link = links.find(name)
    if (link === undefined) createWireGuard(name, mtu ?? safeMtu)
    else if (link.kind !== 'wireguard')
      throw new EncryptionError(`${name} is not a WireGuard interface; remove or rename it`)
    else if (mtu !== undefined && link.mtu !== mtu) links.setMtu(name, mtu)
    const state = readWireGuard(name)
    if (state.publicKey !== key.publicKey)
      changeWireGuard(name, [{ kind: 'key', privateKey: key.privateKey }])
    if (state.port !== wireGuardPort) changeWireGuard(name, [{ kind: 'port', port: wireGuardPort }])
    if (link?.up !== true) links.setUp(name)
    const hasAddress = this.#setAddress(address)
    const nowMs = this.#clock.now()
    changeWireGuard(name, planPeers(state.peers, plan, this.#endpoints, nowMs))
    this.#endpoints = rememberEndpoints(this.#endpoints, plan.peers, nowMs)
    this.#applied = { address }
    return isKnown && (lacksRoute || link?.up !== true || !hasAddress)
  }

  /** Makes `address` the only address. Returns whether it and its route were there. */
  #setAddress(address: string): boolean {
    const links = this.#links
    const found = this.#addresses()
    const hasRoute = links.routes().some((route) => route.interface === name)
    if (hasRoute && found.join() === address) return true
    // The kernel adds the route of the subnet together with the address.
    for (const other of found) links.removeAddress(name, other)
    links.addAddress(name, address)
    return false
  }

  #addresses(): readonly string[] {
    return this.#links
      .addresses()
      .flatMap((address) => (address.interface === name ? address.cidr : []))
  }
}

/** Removes the interface and the route beneath it. The key stays in the state directory. */
export function removeDevice(links: Links): void {
  if (links.find(name)?.kind === 'wireguard') links.remove(name)
  removeRoutesExcept(undefined)
}

function removeRoutesExcept(subnet: string | undefined): void {
  for (const other of listUnreachable()) if (other !== subnet) setUnreachable(other, false)
}
