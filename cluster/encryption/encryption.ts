/**
 * Encryption of the tunnels between hosts with the kernel's WireGuard. Each pass moves the host along these steps,
 * and repeats those whose result has been lost:
 *
 *   key file ─▶ hostKey ─▶ interface and peers ─▶ firewall rules ─▶ (migrate: handshakes) ─▶ member of the zone
 *
 * The interface is derived from the local replica, so it needs no reachable store. With `on`, the forwarding worker
 * never sees the host's other zones (worker/supervisor.ts), so no state of the store can make it send in the clear.
 */

import { ApiError } from '../../api/error.ts'
import { underlayAddress } from '../../core/host/underlay.ts'
import type { Settings } from '../../core/settings.ts'
import type { HostEvent, MonitoredLinks } from '../../datapath/link.ts'
import { hasWireGuard, wireGuardPort } from '../../datapath/linux/wireguard.ts'
import type { Gateway } from '../../gateway/gateway.ts'
import { wireGuardInterface } from '../../names/interface-name.ts'
import { formatSocketAddress, parseSocketAddress } from '../../packet/socket-address.ts'
import type { Problem } from '../../problems/index.ts'
import { idle } from '../../runtime/loop.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onLinks, onStore } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
import { addressOf, isIpv6, subnetOf } from '../../topology/cidr.ts'
import { isStoreOutage, StoreError } from '../../topology/error.ts'
import type { HostKey, Kind } from '../../topology/model.ts'
import type { Reader, Store } from '../../topology/store/store.ts'
import { overlayMtu, underlayMtu } from '../../topology/tunnel.ts'
import { errorMessage, hasCode, reportedElsewhere } from '../../values/error.ts'
import { Device, type FailedMove, removeDevice } from './device.ts'
import { EncryptionError } from './error.ts'
import { generateKey, hasStoredKey, type KeyPair, loadKey, saveKey } from './key.ts'
import {
  awaitsHandshake,
  describePeers,
  findPeerProblems,
  findRequiring,
  findUnusedZones,
  peerKeys,
} from './peers.ts'
import { findOverlappingRoute } from './readiness.ts'
import { chooseAddress, encryptedMember, isAdmitted, type Wanted, writesFor } from './record.ts'
import type { EncryptionStatus } from './status.ts'

/** The timers and limits of the encryption. */
export const limits = {
  /** The interval of passes. The kernel reports no change of a WireGuard peer. */
  checkMs: 10_000,
  /** The interval after a failure, and while the host waits to join the zone. */
  retryMs: 1_000,
  /** WireGuard repeats a handshake every 5 s, and a host behind NAT may need a keepalive interval. */
  handshakeMs: 30_000,
  /** How long the start of the forwarding waits for the firewall rules. */
  guardMs: 5_000,
} as const

/** The outer IP and UDP headers, and WireGuard's header and authentication tag. */
const overheads = { 4: 20 + 8 + 32, 6: 40 + 8 + 32 } as const

const watchedKinds: ReadonlySet<Kind> = new Set<Kind>([
  'host',
  'hostAlive',
  'hostKey',
  'removedHost',
  'tunnelZone',
  'zoneMember',
])

/** The parts of the agent that the encryption uses. */
export interface EncryptionDependencies {
  readonly store: Store
  readonly hostId: string
  readonly links: MonitoredLinks
  readonly gateway: Pick<Gateway, 'settled'>
  readonly forwarding: { readonly isForwarding: boolean }
}

/** Maintains the host's key, its WireGuard interface and its membership in the encrypted zone. */
export class Encryption {
  readonly #scope: Scope
  readonly #settings: Settings
  readonly #dependencies: EncryptionDependencies
  readonly #device: Device
  /** Passes and rotations must not overlap, or a pass would publish the previous key. */
  readonly #mutex = new KeyedMutex()
  #key: KeyPair | undefined
  #isSupported = false
  #isRemoved = false
  /** Whether the loop reports `encryption-failed`, of which the other problems are consequences. */
  #hasFailed = false
  #unsupported: Problem | undefined
  /** The time since which each running host has had no session. */
  #waitingSince: ReadonlyMap<string, number> = new Map()

  /** Starts the passes. When they stop, the interface stays and keeps working. */
  constructor(scope: Scope, settings: Settings, dependencies: EncryptionDependencies) {
    const { store, links } = dependencies
    this.#scope = scope
    this.#settings = settings
    this.#dependencies = dependencies
    this.#device = new Device(links, scope.clock)
    scope.addProblems('the encryption', () => this.#problems())
    scope.loop({
      name: 'encryption',
      triggers: [
        onStore(store, ({ kind }) => watchedKinds.has(kind)),
        ...(this.#mode === undefined ? [] : [onLinks(links, affectsDevice)]),
      ],
      retry: { firstMs: limits.retryMs, mostMs: limits.retryMs },
      pass: () => this.#mutex.take('key', () => this.#pass()),
      problem: (_, error) =>
        error instanceof StoreError
          ? undefined
          : { code: 'encryption-failed', reason: reasonOf(error) },
    })
  }

  /**
   * Resolves when the forwarding may start. After a reboot, the tunnel socket would accept forged inner addresses
   * until the firewall rules exist, so a member of the zone waits for them. Call this before the first pass.
   */
  async untilGuarded(): Promise<void> {
    const { store, hostId, gateway } = this.#dependencies
    if (encryptedMember(store, hostId) === undefined || this.#device.exists) return
    // The gateway reports its own failure.
    const settled = gateway.settled(store.revision).catch(reportedElsewhere)
    if ((await orAfter(limits.guardMs, settled, 'late', this.#scope.clock)) === 'late')
      this.#scope.warn('forwarding starts before the firewall rules of the encryption exist')
  }

  /** Returns the status, or undefined if the host does not encrypt. */
  status(): EncryptionStatus | undefined {
    const { store, hostId } = this.#dependencies
    const mode = this.#mode
    if (mode === undefined) return undefined
    const own = store.get('hostKey', hostId)
    const mtu = encryptedMember(store, hostId) && overlayMtu(store, hostId)
    const publicKey = own?.publicKey
    const address = own?.address
    const endpoint = own?.endpoint
    const peers = this.#peers()
    const moves = this.#device.failedMoves(peers).map((move) => moveWarning(store, move))
    const warnings = [...storeWarnings(this.#settings), ...moves]
    return { mode, publicKey, address, endpoint, mtu, peers, warnings }
  }

  #problems(): readonly Problem[] {
    const { store, hostId } = this.#dependencies
    if (this.#hasFailed) return []
    if (this.#unsupported !== undefined) return [this.#unsupported]
    if (this.#mode === undefined) return findRequiring(store, hostId)
    const isOverdue = (id: string) =>
      this.#scope.clock.now() - (this.#waitingSince.get(id) ?? Infinity) > limits.handshakeMs
    return [
      ...findPeerProblems(this.#peers(), isOverdue),
      ...(this.#mode === 'on' ? findUnusedZones(store, hostId) : []),
    ]
  }

  /**
   * Replaces the host's key, and returns the public key. The store comes first: if a later step fails, the next pass
   * publishes the previous key again. @throws ApiError, StoreError
   */
  rotateKey(): Promise<{ readonly publicKey: string }> {
    const { store, hostId } = this.#dependencies
    return this.#mutex.take('key', async () => {
      if (this.#mode === undefined)
        throw new ApiError('CONFLICT', 'this host does not encrypt; set MIDONET_ENCRYPT first')
      if (store.problem?.code === 'store-unreachable')
        throw new ApiError(
          'CONFLICT',
          'the store is unreachable, so the key is unchanged; try later',
        )
      const key = generateKey()
      await store.transact((draft) => {
        const own = draft.get('hostKey', hostId)
        if (own === undefined)
          throw new ApiError('CONFLICT', 'this host has no key in the store; see midonet status')
        draft.put('hostKey', { ...own, publicKey: key.publicKey })
      })
      this.#key = saveKey(this.#settings.stateDir, key)
      this.#applyDevice(key)
      return { publicKey: key.publicKey }
    })
  }

  get #mode(): HostKey['mode'] | undefined {
    const { encrypt } = this.#settings
    return encrypt === 'off' ? undefined : encrypt
  }

  #peers(): EncryptionStatus['peers'] {
    const { store, hostId: id } = this.#dependencies
    return describePeers(store, { id, mode: this.#mode ?? 'migrate' }, this.#device.peers())
  }

  /** Runs a pass, and returns the delay until the next one. */
  async #pass(): Promise<number> {
    try {
      const delayMs = await this.#reconcile()
      this.#hasFailed = false
      return delayMs
    } catch (error) {
      this.#hasFailed = !(error instanceof StoreError)
      if (isStoreOutage(this.#dependencies.store, error)) return limits.retryMs
      throw error
    }
  }

  async #reconcile(): Promise<number> {
    const mode = this.#mode
    this.#isSupported ||= mode !== undefined && hasWireGuard()
    this.#unsupported =
      mode && !this.#isSupported ? { code: 'encryption-unsupported', mode } : undefined
    if (mode !== undefined && this.#isSupported)
      return (await this.#encrypt(mode)) ? limits.checkMs : limits.retryMs
    const isDone = await this.#withdraw()
    return isDone && mode === undefined ? idle : limits.checkMs
  }

  /** Leaves the zone, and only then removes the interface, which other hosts use until then. Returns whether it has. */
  async #withdraw(): Promise<boolean> {
    const { store, hostId, links } = this.#dependencies
    const wanted = { key: undefined, isMember: false, allowsClear: this.#mode !== 'on' }
    await this.#write(() => wanted)
    if (encryptedMember(store, hostId) !== undefined) return false
    if (!this.#isRemoved && (this.#device.exists || hasStoredKey(this.#settings.stateDir)))
      removeDevice(links)
    this.#isRemoved = true
    return writesFor(store, hostId, wanted).length === 0
  }

  /** Returns whether the host is a member of the zone. */
  async #encrypt(mode: HostKey['mode']): Promise<boolean> {
    const { store, hostId, gateway, forwarding } = this.#dependencies
    this.#key ??= loadKey(this.#settings.stateDir)
    const key = this.#key
    const wanted = (reader: Reader, mayJoin: boolean): Wanted => ({
      key: this.#recordOf(reader, key, mode),
      isMember: mayJoin || encryptedMember(reader, hostId) !== undefined,
      allowsClear: mode !== 'on',
    })
    this.#applyDevice(key)
    if (await this.#write((reader) => wanted(reader, false))) this.#applyDevice(key)
    const waiting = this.#peers().filter(awaitsHandshake)
    const since = (id: string) => this.#waitingSince.get(id) ?? this.#scope.clock.now()
    this.#waitingSince = new Map(waiting.map(({ id }) => [id, since(id)]))
    if (encryptedMember(store, hostId) !== undefined) return true
    // The MTU of new networks is derived from the host's record, so that must list the interface.
    const inner = addressOf(store.get('hostKey', hostId)?.address ?? '/')
    if (underlayMtu(store.get('host', hostId), inner) === undefined) return false
    // Joining moves the traffic into WireGuard. That would interrupt it where no handshake succeeds, or while no
    // worker installs the new flows.
    if (mode === 'migrate' && (waiting.length > 0 || !forwarding.isForwarding)) return false
    await gateway.settled(store.revision)
    return await this.#write((reader) => wanted(reader, true))
  }

  /** Commits the difference between the store and the wanted objects. Returns whether there was one. */
  async #write(wanted: (reader: Reader) => Wanted): Promise<boolean> {
    const { store, hostId } = this.#dependencies
    // A transaction would wait for the store, and so would the repairs of the interface.
    if (store.problem?.code === 'store-unreachable' || !isAdmitted(store, hostId)) return false
    if (writesFor(store, hostId, wanted(store)).length === 0) return false
    await store.transact((draft) => {
      for (const write of writesFor(draft, hostId, wanted(draft))) write(draft)
    })
    return true
  }

  /** Returns the host's record, or undefined if it has never had an underlay address. @throws EncryptionError */
  #recordOf(reader: Reader, { publicKey }: KeyPair, mode: HostKey['mode']): HostKey | undefined {
    const { hostId: id, links } = this.#dependencies
    const { endpoint: given, encryptSubnet: subnet, underlay } = this.#settings
    if (underlay === undefined)
      throw new EncryptionError('the host has no underlay; set MIDONET_UNDERLAY')
    const parsed = parseSocketAddress(given ?? this.#underlay(reader) ?? '', wireGuardPort)
    const endpoint = parsed ? formatSocketAddress(parsed) : reader.get('hostKey', id)?.endpoint
    if (endpoint === undefined) return undefined
    const current = this.#device.address
    const address = chooseAddress(reader, id, { subnet, current })
    if (address !== current) checkRoutes(links, subnetOf(address))
    return { id, publicKey, address, endpoint, mode }
  }

  #underlay(reader: Reader): string | undefined {
    const host = reader.get('host', this.#dependencies.hostId)
    const { underlay } = this.#settings
    return host && underlay && underlayAddress(host, underlay)
  }

  #applyDevice(key: KeyPair): void {
    const { store, hostId } = this.#dependencies
    const own = store.get('hostKey', hostId)
    const current = this.#device.address
    // A restored record may have an earlier address. The pass is about to replace it if the current one is free.
    const isFree = store.list('hostKey').every((key) => key.address !== current)
    const isKept = own && current && isFree && subnetOf(own.address) === subnetOf(current)
    const address = isKept ? current : (own?.address ?? current)
    if (address === undefined) return
    const peers = peerKeys(store, hostId, address)
    const outer = this.#underlay(store) ?? ''
    const hasIpv6 = isIpv6(outer) || peers.some(({ endpoint }) => endpoint.startsWith('['))
    const linkMtu = underlayMtu(store.get('host', hostId), outer)
    const mtu = linkMtu && linkMtu - overheads[hasIpv6 ? 6 : 4]
    const keepsPeers = own === undefined && store.get('removedHost', hostId) === undefined
    if (this.#device.apply({ key, address, mtu, peers, keepsPeers }))
      this.#scope.health.recordRepair(`interface ${wireGuardInterface} restored`)
  }
}

function affectsDevice(event: HostEvent): boolean {
  if (event.kind === 'link') return event.before?.name === wireGuardInterface
  if (event.kind === 'route') return event.route.interface === wireGuardInterface
  return (
    event.kind === 'lost' || (event.kind === 'address' && event.interface === wireGuardInterface)
  )
}

/** Checks that the host routes no part of the inner subnet. */
function checkRoutes(links: MonitoredLinks, subnet: string): void {
  const route = findOverlappingRoute(links, subnet)
  if (route !== undefined)
    throw new EncryptionError(
      `the inner subnet ${subnet} overlaps the route to ${route}; set MIDONET_ENCRYPT_SUBNET on all hosts`,
    )
}

function reasonOf(error: unknown): string {
  return hasCode(error, 'EADDRINUSE')
    ? `UDP port ${wireGuardPort} is in use; stop the program that uses it`
    : errorMessage(error)
}

/** Whoever can write to the store can add a key, so the encryption is only as good as the store's protection. */
function storeWarnings({ store, storeCa, storeCert, storeUser }: Settings): readonly string[] {
  if (!store.startsWith('etcd') || (storeCa !== undefined && (storeCert ?? storeUser))) return []
  const missing = storeCa === undefined ? 'TLS' : 'authentication'
  return [`etcd is used without ${missing}, so anyone who reaches it can add a key; secure etcd`]
}

/** Traffic continues on the previous path, but stops when that path is removed. */
function moveWarning(reader: Reader, { id, endpoint, previous }: FailedMove): string {
  const host = reader.get('host', id)?.name ?? id
  return `host ${host} has moved to ${endpoint}, but is still reached at ${previous}; allow UDP to its new address`
}
