/**
 * Compilation of load balancers. Each kind of change invalidates different flows:
 *
 *  a further IPv4 VIP on none of its links  the tags of the prefixes around that address
 *  other addresses or ports of VIPs         the tags of the router's ports: all flows through the router
 *  addresses or ports of members            the tags of the prefixes around that address
 *  whether a member keeps its connections   the member's tag: its established connections
 *  a member's share of new connections      the pool's tag: the selection for new connections
 */

import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { isIpv6 } from '../../topology/cidr.ts'
import type {
  BalancerPool,
  HealthMonitor,
  Kind,
  LoadBalancer,
  PoolMember,
  Vip,
} from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import { valueAt } from '../../values/lookup.ts'
import { sharesLink } from '../device/address.ts'
import {
  anyPort,
  type Service,
  seedOf,
  VirtualBalancer,
  type VirtualMember,
  VirtualVip,
} from '../device/balancer.ts'
import type { Monitored, VirtualRouter } from '../device/device.ts'
import type { AddressBook } from '../state/address-book.ts'
import {
  type AnyAddress,
  balancerTag,
  listeningTag,
  poolTag,
  serverTag,
  servingTag,
  type Tag,
} from '../table/tag.ts'
import { hashText } from '../table/text-hash.ts'
import { invalidateDevice } from './learned.ts'
import { TaskAddresses } from './task-addresses.ts'

const kinds: ReadonlySet<Kind> = new Set([
  'loadBalancer',
  'balancerPool',
  'poolMember',
  'healthMonitor',
])

const protocols = { tcp: protoTcp, udp: protoUdp } as const

/** The destination of direct connections. */
export interface DirectService extends Omit<Service, 'address'> {
  readonly address: AnyAddress
}

/** The load balancers of all routers. */
export class Balancers {
  /** The routers that have lost a member's address or port. The forwarder empties it, and calls `keepServices`. */
  readonly reduced = new Set<VirtualRouter>()
  readonly #balancers = new Map<string, LoadBalancer>()
  readonly #pools = new Map<string, BalancerPool>()
  readonly #members = new Map<string, PoolMember>()
  readonly #vips = new Map<string, Vip>()
  readonly #monitors = new Map<string, HealthMonitor>()
  #monitored: readonly Monitored[] | undefined
  /** The routers that have an active load balancer. */
  readonly #routers = new Set<VirtualRouter>()
  readonly #kept = new WeakMap<VirtualRouter, readonly DirectService[]>()
  readonly #tasks = new TaskAddresses()
  readonly #book: AddressBook

  constructor(book: AddressBook) {
    this.#book = book
  }

  /** Applies a batch after the routers. */
  apply(
    changes: readonly Change[],
    routers: ReadonlyMap<string, VirtualRouter>,
    tags: Tag[],
  ): void {
    const touched = new Set<string>()
    for (const change of changes) this.#note(change, touched)
    if (changes.some(({ kind }) => kinds.has(kind))) this.#monitored = undefined
    for (const id of touched) {
      const router = routers.get(id)
      if (router !== undefined) this.#renew(router, tags)
    }
    for (const router of touched.size === 0 ? [] : this.#routers) {
      if (routers.get(router.id) === router) continue
      this.#routers.delete(router)
      this.#replaceNumbers(router.balancer6, undefined)
    }
  }

  /** Sets the services that a router treats as members, even if they are in no pool. */
  keepServices(router: VirtualRouter, services: readonly DirectService[], tags: Tag[]): void {
    if (services.length + (this.#kept.get(router)?.length ?? 0) === 0) return
    this.#kept.set(router, services)
    this.#renew(router, tags)
  }

  /** Returns whether `keepServices` has given a router any. */
  isKeeping(router: VirtualRouter): boolean {
    return (this.#kept.get(router)?.length ?? 0) > 0
  }

  get routers(): ReadonlySet<VirtualRouter> {
    return this.#routers
  }

  /** The members that have a health monitor. The same array is returned until they change. */
  get monitored(): readonly Monitored[] {
    this.#monitored ??= [...this.#members.values()].flatMap((member) => {
      const pool = this.#pools.get(member.pool)
      const monitor = valueAt(this.#monitors, pool?.healthMonitor)
      const balancer = valueAt(this.#balancers, pool?.loadBalancer)
      if (monitor?.adminUp !== true || balancer?.adminUp !== true) return []
      const { router } = balancer
      if (router === undefined) return []
      // A member without a fixed port or a container cannot be probed.
      if (member.port === anyPort || member.unready === 'stopped') return []
      return [{ member, address: addressOf(member), router, monitor }]
    })
    return this.#monitored
  }

  vip(id: string): VirtualVip | undefined {
    for (const vip of this.vips()) if (vip.id === id) return vip
    return undefined
  }

  /** Returns the id of a load balancer's router, or an empty string. */
  routerOf(id: string): string {
    return this.#balancers.get(id)?.router ?? ''
  }

  *vips(): IterableIterator<VirtualVip> {
    for (const { balancer, balancer6 } of this.#routers) {
      yield* balancer?.vips ?? []
      yield* balancer6?.vips ?? []
    }
  }

  /** Expires the session affinity of idle clients. */
  sweep(nowMs: number): void {
    for (const vip of this.vips()) vip.sweep(nowMs)
  }

  /** Stores a changed object and collects the routers that it affects, before and after the change. */
  #note(change: Change, touched: Set<string>): void {
    switch (change.kind) {
      case 'healthMonitor':
        setOrDelete(this.#monitors, change.id, change.value)
        return
      case 'router':
        touched.add(change.id)
        return
      case 'loadBalancer':
        this.#touch(change.id, touched)
        setOrDelete(this.#balancers, change.id, change.value)
        touched.add(change.value?.router ?? '')
        return
      case 'balancerPool':
        this.#touch(this.#pools.get(change.id)?.loadBalancer, touched)
        setOrDelete(this.#pools, change.id, change.value)
        this.#touch(change.value?.loadBalancer, touched)
        return
      case 'poolMember':
        this.#touchPool(this.#members.get(change.id)?.pool, touched)
        setOrDelete(this.#members, change.id, change.value)
        this.#touchPool(change.value?.pool, touched)
        return
      case 'vip':
        this.#touch(this.#vips.get(change.id)?.loadBalancer, touched)
        setOrDelete(this.#vips, change.id, change.value)
        this.#touch(change.value?.loadBalancer, touched)
        return
      default:
        this.#tasks.note(change, touched)
    }
  }

  #touchPool(pool: string | undefined, touched: Set<string>): void {
    this.#touch(valueAt(this.#pools, pool)?.loadBalancer, touched)
  }

  #touch(balancer: string | undefined, touched: Set<string>): void {
    touched.add(this.routerOf(balancer ?? ''))
  }

  #renew(router: VirtualRouter, tags: Tag[]): void {
    const config = [...this.#balancers.values()].find((balancer) => balancer.router === router.id)
    for (const field of ['balancer', 'balancer6'] as const) {
      const before = router[field]
      const isV6 = field === 'balancer6'
      const vips = config?.adminUp === true ? this.#compileVips(config, isV6, before) : []
      const tasks = isV6 || vips.length === 0 ? [] : this.#tasks.of(router.id)
      const kept = [
        ...this.#keptOf(router, isV6),
        ...tasks.map((address) => ({ protocol: protoTcp, address, port: anyPort })),
      ]
      const after =
        vips.length + kept.length === 0
          ? undefined
          : new VirtualBalancer(balancerTag(router.id), vips, kept, isV6 ? this.#book : undefined)
      if (before === undefined && after === undefined) continue
      router[field] = after
      if (hasLostService(before, after)) this.reduced.add(router)
      if (before === undefined || after === undefined || !pushAdded(router, before, after, tags))
        invalidateBalancer(router, tags)
      else pushMoved(before, after, tags)
      pushChanged(before, after, tags)
      if (isV6) this.#replaceNumbers(before, after)
    }
    if ((router.balancer ?? router.balancer6) === undefined) this.#routers.delete(router)
    else this.#routers.add(router)
  }

  /** Keeps the addresses of an IPv6 balancer in the address book for as long as it exists. */
  #replaceNumbers(before: VirtualBalancer | undefined, after: VirtualBalancer | undefined): void {
    const numbersOf = (balancer: VirtualBalancer | undefined) =>
      balancer === undefined ? [] : [...balancer.listening.addresses, ...balancer.serving.addresses]
    for (const number of numbersOf(after)) this.#book.hold(number)
    for (const number of numbersOf(before)) this.#book.release(number)
  }

  #keptOf(router: VirtualRouter, isV6: boolean): readonly Service[] {
    return (this.#kept.get(router) ?? [])
      .filter(({ address }) => (typeof address !== 'number') === isV6)
      .map((service) => ({ ...service, address: numberOf(service.address, this.#book) }))
  }

  #compileVips(
    config: LoadBalancer,
    isV6: boolean,
    before: VirtualBalancer | undefined,
  ): readonly VirtualVip[] {
    const own = [...this.#vips.values()].filter(
      (vip) => vip.loadBalancer === config.id && vip.adminUp && isIpv6(vip.address) === isV6,
    )
    if (own.length === 0) return []
    const members = new Map(own.map(({ pool }): [string, VirtualMember[]] => [pool, []]))
    for (const member of this.#members.values()) {
      const pool = this.#pools.get(member.pool)
      // The address of a stopped container may be another's by now.
      if (pool !== undefined && member.unready !== 'stopped' && isIpv6(member.address) === isV6)
        members.get(member.pool)?.push(compileMember(member, pool, this.#book))
    }
    return own.map((vip) => {
      const old = before?.vips.find(({ id }) => id === vip.id)
      return new VirtualVip(settingsOf(vip, members.get(vip.pool) ?? [], this.#book), old)
    })
  }
}

/** Pushes the tags of all flows that depend on which packets a router balances. */
export function invalidateBalancer(router: VirtualRouter, tags: Tag[]): void {
  invalidateDevice(router, tags)
  tags.push(balancerTag(router.id), balancerTag(''))
}

function addressOf({ address }: Vip | PoolMember): AnyAddress {
  return parseIp(address) ?? wordsOf6(parseIpv6(address) ?? 0n)
}

function numberOf(address: AnyAddress, book: AddressBook): number {
  return typeof address === 'number' ? address : book.numberOf(...address)
}

function settingsOf(vip: Vip, members: readonly VirtualMember[], book: AddressBook) {
  const address = numberOf(addressOf(vip), book)
  return {
    id: vip.id,
    name: vip.name ?? vip.id,
    address,
    addressText: vip.address,
    addressHash: isIpv6(vip.address) ? book.hashOf(address) : address,
    port: vip.port,
    protocol: protocols[vip.protocol],
    isSticky: vip.persistence === 'sourceIp',
    poolTag: poolTag(vip.pool),
    poolId: hashText(`${vip.pool} ${isIpv6(vip.address)}`),
    members,
  }
}

function compileMember(member: PoolMember, pool: BalancerPool, book: AddressBook): VirtualMember {
  const { unready } = member
  const isDraining = unready === 'stopping' || unready === 'paused'
  const isWell = member.status !== 'inactive' && (unready === undefined || isDraining)
  const isUp = pool.adminUp && member.adminUp
  return {
    id: member.id,
    tag: serverTag(member.id),
    address: numberOf(addressOf(member), book),
    addressText: member.address,
    port: member.port,
    share: isWell && isUp && !isDraining ? member.weight : 0,
    keeps: isWell,
    keepsSticky: isWell && isUp,
    seed: seedOf(member.id),
  }
}

/** Returns a fingerprint of the settings that determine which packets are balanced. */
function shapeOf(all: readonly VirtualVip[]): string {
  const vips = all.map(({ id, address, port, protocol, poolTag, pool }) => [
    id,
    address,
    port,
    protocol,
    poolTag,
    pool,
  ])
  return JSON.stringify(vips)
}

/** Pushes the tags for the new addresses of VIPs. Returns false if the VIPs have changed in any other way. */
function pushAdded(
  router: VirtualRouter,
  before: VirtualBalancer,
  after: VirtualBalancer,
  tags: Tag[],
): boolean {
  const kept = after.vips.filter(({ address }) => before.listens(address))
  if (shapeOf(kept) !== shapeOf(before.vips)) return false
  const added = after.listening.addresses.filter((address) => !before.listens(address))
  if (kept.length === after.vips.length) return true
  // Address resolution depends on the VIPs of a link.
  const isOnLink = (address: number) => [...router.ports].some((port) => sharesLink(port, address))
  if (after.ipv6 !== undefined || kept.length === 0 || added.some(isOnLink)) return false
  for (const address of added)
    for (let bits = 0; bits <= 32; bits++) tags.push(listeningTag(after.tag, address, bits))
  return true
}

/** Returns a fingerprint of the services at each address. */
function servicesOf({ vips, former }: VirtualBalancer): ReadonlyMap<number, string> {
  const services = new Map<number, string>()
  const add = (address: number, service: string) =>
    services.set(address, `${services.get(address) ?? ''}${service}\n`)
  for (const vip of vips)
    for (const { id, address, port } of vip.members) add(address, `${vip.id} ${id} ${port}`)
  for (const { protocol, address, port } of former) add(address, `${protocol} ${port}`)
  return services
}

/** Pushes the tags for the addresses at which a member has come or gone. */
function pushMoved(before: VirtualBalancer, after: VirtualBalancer, tags: Tag[]): void {
  const was = servicesOf(before)
  const now = servicesOf(after)
  const addresses = [...was.keys(), ...now.keys()]
  const moved = new Set(addresses.filter((at) => was.get(at) !== now.get(at)))
  const whole = after.ipv6 === undefined ? 32 : 128
  for (const number of moved) {
    const address = after.addressOf(number)
    for (let bits = 0; bits <= whole; bits++) tags.push(servingTag(after.tag, address, bits))
  }
  for (const { members, poolTag: pool } of [...before.vips, ...after.vips])
    for (const { address, tag } of members) if (moved.has(address)) tags.push(tag, pool)
}

function hasLostService(
  before: VirtualBalancer | undefined,
  after: VirtualBalancer | undefined,
): boolean {
  return (before?.vips ?? []).some(({ protocol, members }) =>
    members.some(({ address, port }) => after?.isServer(protocol, address, port) !== true),
  )
}

/** Pushes the tags for members whose state or share has changed. */
function pushChanged(
  before: VirtualBalancer | undefined,
  after: VirtualBalancer | undefined,
  tags: Tag[],
): void {
  if (before === undefined || after === undefined) return
  const old = new Map<string, VirtualMember>()
  for (const { members } of before.vips) for (const member of members) old.set(member.id, member)
  for (const { members, poolTag: pool } of after.vips)
    for (const member of members) {
      const was = old.get(member.id)
      if (was === undefined) continue
      const isSame = was.keeps === member.keeps && was.keepsSticky === member.keepsSticky
      if (!isSame) tags.push(member.tag)
      if (!isSame || was.share !== member.share) tags.push(pool)
    }
}

function setOrDelete<T>(map: Map<string, T>, id: string, value: T | undefined): void {
  if (value === undefined) map.delete(id)
  else map.set(id, value)
}
