/**
 * The other hosts: their tunnel zones, their ports, and the tunnel path to each. A host is reached through
 * the common tunnel zone with the lowest id.
 *
 *  port ─ binding ─ host ─ zoneMember ─ tunnelZone ─ zoneMember ─ this host
 */

import { tunnelName, wireGuardInterface } from '../../names/interface-name.ts'
import type { Action } from '../../packet/action.ts'
import { parseCidr, parseIp, parseIpv6 } from '../../packet/address.ts'
import { tunnelSourceOf, type UnderlayAddress } from '../../packet/tunnel-source.ts'
import type { Host, TunnelZone } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import { encryptedZone } from '../../topology/tunnel.ts'
import { contains } from '../../values/lookup.ts'
import {
  type Place,
  placeOf,
  type RemotePort,
  type TunnelEnd,
  type TunnelNeed,
  type TunnelPath,
} from '../device/remote.ts'
import { floodBit } from '../device/tunnel-key.ts'
import { type Tag, tunnelKeyTag, tunnelSourceTag, vportTag } from '../table/tag.ts'

/**
 * The encapsulation overhead over IPv6: the IPv6, UDP (if any), tunnel and inner Ethernet headers. It is not
 * needed for IPv4, where underlay routers fragment.
 */
const overhead6: Readonly<Record<TunnelNeed['kind'], number>> = {
  vxlan: 40 + 8 + 8 + 14,
  geneve: 40 + 8 + 8 + 14,
  gre: 40 + 8 + 14,
}

/** The difference between an IPv6 and an IPv4 header. */
const longerHeader = 20

/** The timers of remote ports. */
export const limits = {
  /**
   * The time for which a remote interface must be absent before its port counts as inactive. The record also
   * disappears briefly when its host loses the store lease.
   */
  withdrawnMs: 2_000,
} as const

interface Zone {
  readonly id: string
  readonly need: TunnelNeed
  readonly members: Map<string, UnderlayAddress>
}

interface Bound {
  readonly host: string
  readonly key: number
}

interface Tunnel {
  readonly need: TunnelNeed
  vport: number
  readonly hosts: Map<number, string>
}

/** The tunnels and remote ports of this host. */
export class Peers {
  readonly #host: string
  readonly #zones = new Map<string, Zone>()
  readonly #alive = new Set<string>()
  readonly #bound = new Map<string, Bound>()
  readonly #portsOf = new Map<string, Set<string>>()
  /** The ports whose running agent has withdrawn their interface. */
  readonly #unplugged = new Set<string>()
  /** The recently withdrawn ports, with the time of detection, or 0 before the first check. */
  readonly #withdrawn = new Map<string, number>()
  /** This host's ports by tunnel key. */
  readonly #keys = new Map<number, string>()
  readonly #tunnelPaths = new Map<string, TunnelPath>()
  /** The underlay path MTUs that the kernel reports. */
  readonly #paths = new Map<string, number>()
  /** The hosts' WireGuard interfaces. */
  readonly #inner = new Map<
    string,
    { readonly mtu: number; readonly address: number | undefined }
  >()
  /** The probed tunnel MTUs that are lower than expected. */
  readonly #probed = new Map<string, number>()
  readonly #tunnels = new Map<string, Tunnel>()
  readonly #ends = new Map<number, TunnelEnd>()

  constructor(host: string) {
    this.#host = host
  }

  /** The tunnels that this host's zones need, by name. */
  get needs(): ReadonlyMap<string, TunnelNeed> {
    return new Map([...this.#tunnels].map(([name, { need }]) => [name, need]))
  }

  /** The tunnel path to each reachable host. */
  get tunnelPaths(): ReadonlyMap<string, TunnelPath> {
    return this.#tunnelPaths
  }

  tunnelOf(vport: number): TunnelEnd | undefined {
    return this.#ends.get(vport)
  }

  /** Returns this host's address in a zone and the vport of the zone's tunnel, if both exist. */
  ownEnd(id: string): { readonly src: UnderlayAddress; readonly vport: number } | undefined {
    const zone = this.#zones.get(id)
    const src = zone?.members.get(this.#host)
    const tunnel = zone && this.#tunnels.get(nameOf(zone.need))
    return src === undefined || !tunnel?.vport ? undefined : { src, vport: tunnel.vport }
  }

  /** Returns the local port that has a tunnel key. */
  portOfKey(key: number): string | undefined {
    return this.#keys.get(key)
  }

  /** Returns whether any port is bound to a host. */
  hasPorts(host: string): boolean {
    return (this.#portsOf.get(host)?.size ?? 0) > 0
  }

  /** Returns whether the store lists a host's agent as running. */
  isAlive(host: string): boolean {
    return this.#alive.has(host)
  }

  /** Returns whether only one of this host and another one is in the encrypted zone. */
  #differsInEncryption(host: string): boolean {
    const members = this.#zones.get(encryptedZone)?.members
    return members?.has(host) !== members?.has(this.#host)
  }

  isBound(port: string): boolean {
    return this.#bound.has(port)
  }

  /** Returns the location of a remote port, or undefined for a local or unbound port. */
  remoteOf(port: string): RemotePort | undefined {
    const bound = this.#bound.get(port)
    if (bound === undefined || bound.host === this.#host) return undefined
    const { host, key } = bound
    const path = key === 0 ? undefined : this.#tunnelPaths.get(host)
    const header = (id: number): Action | undefined =>
      path && Object.freeze({ kind: 'setTunnel', id, dst: path.dst, src: path.src })
    const isAlive = this.#alive.has(host)
    const isPlugged = !this.#unplugged.has(port)
    const tunnels = { tunnel: header(key), flood: header(floodBit | key) }
    const lacksKey = path === undefined && this.#differsInEncryption(host)
    return { host, key, isAlive, isPlugged, path, lacksKey, ...tunnels }
  }

  /** Applies a batch. Returns the ports whose path has changed. */
  apply(changes: readonly Change[], tags: Tag[]): ReadonlySet<string> {
    const moved = new Set<string>()
    let isOther = false
    for (const change of changes) {
      switch (change.kind) {
        case 'binding':
        case 'vtepPort':
          if (this.#bind(change.id, placeOf(change.value), tags)) moved.add(change.id)
          break
        case 'hostAlive':
          if (change.value === undefined) this.#alive.delete(change.id)
          else this.#alive.add(change.id)
          for (const port of this.#portsOf.get(change.id) ?? []) {
            if (change.value === undefined) this.#resetActive(port)
            moved.add(port)
          }
          break
        case 'host':
          isOther = this.#changeInner(change.id, change.value) || isOther
          break
        case 'tunnelZone':
          this.#changeZone(change.id, change.value)
          isOther = true
          break
        case 'zoneMember':
          this.#changeMember(change, moved)
          isOther = true
          break
        default:
      }
    }
    for (const change of changes) if (change.kind === 'portActive') this.#applyActive(change, moved)
    if (isOther) this.#reconsider(moved, tags)
    return moved
  }

  /** Applies a change of a port's interface state. It must follow the other changes of its batch. */
  #applyActive(
    { id, value, before }: Extract<Change, { kind: 'portActive' }>,
    moved: Set<string>,
  ): void {
    const host = this.#bound.get(id)?.host
    this.#withdrawn.delete(id)
    if (value !== undefined && this.#unplugged.delete(id)) moved.add(id)
    if (value === undefined && before?.host === host && contains(this.#alive, host))
      this.#withdrawn.set(id, 0)
  }

  /** Periodically marks withdrawn ports as unplugged. Returns the ports whose path has changed. */
  findUnplugged(nowMs: number): ReadonlySet<string> {
    if (this.#withdrawn.size === 0) return none
    const moved = new Set<string>()
    for (const [port, sinceMs] of this.#withdrawn) {
      if (sinceMs === 0) this.#withdrawn.set(port, nowMs)
      if (sinceMs === 0 || nowMs - sinceMs < limits.withdrawnMs) continue
      this.#withdrawn.delete(port)
      this.#unplugged.add(port)
      moved.add(port)
    }
    return moved
  }

  /** Resets a port's interface state to unknown. */
  #resetActive(port: string): void {
    this.#unplugged.delete(port)
    this.#withdrawn.delete(port)
  }

  /** Sets the vport of a tunnel, or 0 for none. Returns the ports whose path has changed. */
  setVport(name: string, vport: number, tags: Tag[]): ReadonlySet<string> {
    const moved = new Set<string>()
    const tunnel = this.#tunnels.get(name)
    if (tunnel === undefined || tunnel.vport === vport) return moved
    if (tunnel.vport !== 0) this.#unplug(tunnel.vport, tags)
    tunnel.vport = vport
    if (vport !== 0) {
      this.#ends.set(vport, { name, hosts: tunnel.hosts })
      tags.push(vportTag(vport))
    }
    this.#findPaths(moved)
    return moved
  }

  /** Sets the underlay path MTU to a host, or 0 if it is unknown. Returns the ports whose path has changed. */
  setPathMtu(host: string, mtu: number): ReadonlySet<string> {
    const moved = new Set<string>()
    if ((this.#paths.get(host) ?? 0) === mtu) return moved
    if (mtu === 0) this.#paths.delete(host)
    else this.#paths.set(host, mtu)
    this.#findPaths(moved)
    return moved
  }

  /** Sets the probed MTU to a host, or 0 if it is as expected. Returns the ports whose path has changed. */
  setProbedMtu(host: string, mtu: number): ReadonlySet<string> {
    const moved = new Set<string>()
    if ((this.#probed.get(host) ?? 0) === mtu) return moved
    put(this.#probed, host, mtu === 0 ? undefined : mtu)
    this.#findPaths(moved)
    return moved
  }

  #unplug(vport: number, tags: Tag[]): void {
    this.#ends.delete(vport)
    tags.push(vportTag(vport))
  }

  /** Updates a port's binding. Returns whether its host or its key has changed. */
  #bind(port: string, binding: Place | undefined, tags: Tag[]): boolean {
    const old = this.#bound.get(port)
    const { host = '', tunnelKey = 0 } = binding ?? {}
    const key = tunnelKey < floodBit ? tunnelKey : 0
    if (old?.host === binding?.host && old?.key === key) return false
    if (old !== undefined) {
      this.#bound.delete(port)
      this.#portsOf.get(old.host)?.delete(port)
      if (this.#keys.get(old.key) === port) this.#keys.delete(old.key)
      tags.push(tunnelKeyTag(old.key))
    }
    this.#resetActive(port)
    if (binding === undefined) return true
    this.#bound.set(port, { host, key })
    const ports = this.#portsOf.get(host) ?? new Set()
    this.#portsOf.set(host, ports.add(port))
    if (host === this.#host && key !== 0) this.#keys.set(key, port)
    tags.push(tunnelKeyTag(key))
    return true
  }

  #changeZone(id: string, value: TunnelZone | undefined): void {
    const members = this.#zones.get(id)?.members ?? new Map()
    if (value === undefined) this.#zones.delete(id)
    else {
      const { encapsulation: kind, udpPort: port } = value
      this.#zones.set(id, { id, need: port === undefined ? { kind } : { kind, port }, members })
    }
  }

  #changeMember(
    { value, before }: Extract<Change, { kind: 'zoneMember' }>,
    moved: Set<string>,
  ): void {
    const member = value ?? before
    if (member === undefined) return
    // The zone may come later in the same batch.
    const zone = this.#zones.get(member.zone) ?? {
      id: member.zone,
      need: { kind: 'vxlan' },
      members: new Map(),
    }
    this.#zones.set(member.zone, zone)
    const text = (member.host === this.#host ? value?.local : undefined) ?? value?.address
    const address = text === undefined ? undefined : (parseIp(text) ?? parseIpv6(text))
    if (address === undefined) zone.members.delete(member.host)
    else zone.members.set(member.host, address)
    if (member.zone !== encryptedZone) return
    // The reason for a missing path may have changed.
    for (const [host, ports] of this.#portsOf)
      if (host !== this.#host && [host, this.#host].includes(member.host))
        for (const port of ports) moved.add(port)
  }

  /** Returns whether a host's WireGuard interface has changed. */
  #changeInner(id: string, host: Host | undefined): boolean {
    const found = host?.interfaces?.find(({ name }) => name === wireGuardInterface)
    const inner = found && { mtu: found.mtu, address: parseCidr(found.addresses[0] ?? '')?.address }
    const known = this.#inner.get(id)
    put(this.#inner, id, inner)
    return inner?.mtu !== known?.mtu || inner?.address !== known?.address
  }

  /** Returns the largest inner packet that WireGuard carries to a host without fragments, or 0 if it is unknown. */
  #encryptedMtu(host: string, { kind }: TunnelNeed): number {
    const mtus = [host, this.#host].flatMap((end) => this.#inner.get(end)?.mtu ?? [])
    return mtus.length === 0 ? 0 : Math.min(...mtus) - overhead6[kind] + longerHeader
  }

  /** Recomputes the tunnels, their accepted sources and the paths to hosts from the zones. */
  #reconsider(moved: Set<string>, tags: Tag[]): void {
    const accepted = new Map<string, Map<number, string>>()
    for (const { id, need, members } of this.#ownZones()) {
      const name = nameOf(need)
      const hosts = accepted.get(name) ?? new Map()
      accepted.set(name, hosts)
      // In a migration, a host may send through WireGuard before this one has seen it join the encrypted zone.
      const isMigrating = id !== encryptedZone && this.#inner.has(this.#host)
      for (const [host, address] of members) {
        if (host === this.#host) continue
        const inner = isMigrating ? this.#inner.get(host)?.address : undefined
        if (inner !== undefined) hosts.set(tunnelSourceOf(inner), host)
        hosts.set(tunnelSourceOf(address), host)
      }
      if (!this.#tunnels.has(name)) this.#tunnels.set(name, { need, vport: 0, hosts: new Map() })
    }
    for (const [name, tunnel] of this.#tunnels) {
      const hosts = accepted.get(name)
      const sources = new Set([...tunnel.hosts.keys(), ...(hosts?.keys() ?? [])])
      for (const source of sources) {
        const host = hosts?.get(source)
        if (host === tunnel.hosts.get(source)) continue
        tags.push(tunnelSourceTag(name, source))
        if (host === undefined) tunnel.hosts.delete(source)
        else tunnel.hosts.set(source, host)
      }
      if (hosts !== undefined) continue
      if (tunnel.vport !== 0) this.#unplug(tunnel.vport, tags)
      this.#tunnels.delete(name)
    }
    this.#findPaths(moved)
  }

  /** Returns this host's zones, sorted by id. */
  #ownZones(): readonly Zone[] {
    return [...this.#zones]
      .filter(([, { members }]) => members.has(this.#host))
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([, zone]) => zone)
  }

  #findPaths(moved: Set<string>): void {
    const paths = new Map<string, TunnelPath>()
    for (const { id, need, members } of this.#ownZones()) {
      const vport = this.#tunnels.get(nameOf(need))?.vport ?? 0
      const src = members.get(this.#host)
      if (vport === 0 || src === undefined) continue
      const output = Object.freeze({ kind: 'output', port: vport } as const)
      for (const [host, dst] of members) {
        if (host === this.#host || paths.has(host)) continue
        const path = typeof dst === 'bigint' ? (this.#paths.get(host) ?? 0) : 0
        const encryptedMtu = id === encryptedZone ? this.#encryptedMtu(host, need) : undefined
        const known = encryptedMtu ?? (path === 0 ? 0 : path - overhead6[need.kind])
        const probed = this.#probed.get(host) ?? known
        const mtu = known === 0 ? probed : Math.min(known, probed)
        paths.set(host, {
          host,
          src,
          dst,
          mtu,
          output,
          ...(encryptedMtu !== undefined && { encryptedMtu }),
        })
      }
    }
    for (const host of new Set([...paths.keys(), ...this.#tunnelPaths.keys()])) {
      const way = paths.get(host)
      if (isSame(way, this.#tunnelPaths.get(host))) continue
      if (way === undefined) this.#tunnelPaths.delete(host)
      else this.#tunnelPaths.set(host, way)
      for (const port of this.#portsOf.get(host) ?? []) moved.add(port)
    }
  }
}

const none: ReadonlySet<string> = new Set()

function put<T>(map: Map<string, T>, id: string, value: T | undefined): void {
  if (value === undefined) map.delete(id)
  else map.set(id, value)
}

/** Returns the name of a tunnel and its interface. */
export function nameOf({ kind, port }: TunnelNeed): string {
  return tunnelName(kind, port)
}

function isSame(a: TunnelPath | undefined, b: TunnelPath | undefined): boolean {
  if (a === undefined || b === undefined) return a === b
  const isSamePath = a.src === b.src && a.dst === b.dst && a.mtu === b.mtu
  return isSamePath && a.encryptedMtu === b.encryptedMtu && equalOutputs(a.output, b.output)
}

function equalOutputs(a: Action, b: Action): boolean {
  return a.kind === 'output' && b.kind === 'output' && a.port === b.port
}
