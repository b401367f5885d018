/**
 * MAC addresses and neighbors that other hosts have learned. They do not age here, because their host expires
 * them.
 */
import { macLow, parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import type { ObjectOf } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import { isVtepPortId } from '../../topology/vtep.ts'
import type {
  MacEntry,
  VirtualBridgePort,
  VirtualPort,
  VirtualRouterPort,
} from '../device/device.ts'
import { resolveNextHop, resolveNextHop6 } from '../device/neighbor.ts'
import { scopedHigh } from '../table/mac-table.ts'
import { neighborTag, type Tag } from '../table/tag.ts'
import { forgetMac, learnMac, removeAddress } from './learned.ts'

type LearnedRecord =
  | { readonly kind: 'learnedMac'; readonly value: ObjectOf<'learnedMac'> }
  | { readonly kind: 'learnedNeighbor'; readonly value: ObjectOf<'learnedNeighbor'> }

interface Known {
  readonly record: LearnedRecord
  /** The bridge's entry, for a MAC address. */
  entry: MacEntry | undefined
}

type Ports = ReadonlyMap<string, VirtualPort>

/** Applies the learned state from the store to this host's devices. */
export class RemoteLearned {
  readonly #host: string
  readonly #known = new Map<string, Known>()
  /** The names of the records by port. They are applied again when their port is replaced. */
  readonly #byPort = new Map<string, Set<string>>()
  readonly #own = new Map<string, LearnedRecord>()

  constructor(host: string) {
    this.#host = host
  }

  /** The records that this host has published, possibly before a restart. */
  get own(): Iterable<LearnedRecord> {
    return this.#own.values()
  }

  /** Applies a batch. `renewed` are the ports that may have been replaced. */
  apply(changes: readonly Change[], renewed: Iterable<string>, ports: Ports, tags: Tag[]): void {
    for (const change of changes) {
      if (change.kind !== 'learnedMac' && change.kind !== 'learnedNeighbor') continue
      const name = `${change.kind} ${change.id}`
      this.#drop(name, ports, tags)
      this.#own.delete(name)
      if (change.value === undefined) continue
      // The kind and the value come from the same change, which the type system cannot see.
      const record = { kind: change.kind, value: change.value } as LearnedRecord
      // A VTEP's MAC addresses reach even the controller's host through the store.
      if (record.value.host === this.#host && !isVtepPortId(record.value.port))
        this.#own.set(name, record)
      else this.#add(name, record, ports, tags)
    }
    if (this.#known.size === 0) return
    for (const id of renewed) {
      for (const known of this.#at(id)) place(known, ports, tags)
      const port = ports.get(id)
      if (port?.kind === 'bridge') this.recall(port, tags)
    }
  }

  /**
   * Restores the neighbors behind a port that is bound again. Routers flushed them when it was unbound. Their
   * records are still in the store, so the port's host will not publish them again.
   */
  recall(port: VirtualBridgePort, tags: Tag[]): void {
    if (this.#known.size === 0) return
    const { routerPorts, macs } = port.bridge
    for (const router of routerPorts)
      for (const { record } of this.#at(router.id)) {
        if (record.kind !== 'learnedNeighbor' || record.value.router !== router.router.id) continue
        const mac = parseMac(record.value.mac)
        if (mac === undefined || isKnown(router, record.value.address)) continue
        const entry = macs.find(scopedHigh({ mac, vlan: port.vlan }), macLow(mac))
        if (entry?.port === port) setNeighbor(router, record.value.address, mac, tags)
      }
  }

  *#at(port: string): IterableIterator<Known> {
    for (const name of this.#byPort.get(port) ?? []) {
      const known = this.#known.get(name)
      if (known !== undefined) yield known
    }
  }

  #add(name: string, record: LearnedRecord, ports: Ports, tags: Tag[]): void {
    const known: Known = { record, entry: undefined }
    this.#known.set(name, known)
    const { port } = record.value
    this.#byPort.set(port, (this.#byPort.get(port) ?? new Set()).add(name))
    place(known, ports, tags)
  }

  #drop(name: string, ports: Ports, tags: Tag[]): void {
    const known = this.#known.get(name)
    if (known === undefined) return
    this.#known.delete(name)
    const { record, entry } = known
    const names = this.#byPort.get(record.value.port)
    names?.delete(name)
    if (names?.size === 0) this.#byPort.delete(record.value.port)
    if (record.kind === 'learnedMac') {
      if (entry !== undefined && isCurrent(entry)) forgetMac(entry, tags)
      return
    }
    const port = ports.get(record.value.port)
    if (port?.kind === 'router') setNeighbor(port, record.value.address, undefined, tags)
  }
}

function place(known: Known, ports: Ports, tags: Tag[]): void {
  const { record } = known
  const port = ports.get(record.value.port)
  const mac = parseMac(record.value.mac)
  if (port === undefined || mac === undefined) return
  if (record.kind === 'learnedNeighbor') {
    if (port.kind === 'router' && port.router.id === record.value.router)
      setNeighbor(port, record.value.address, mac, tags)
  } else if (port.kind === 'bridge' && port.bridge.id === record.value.bridge) {
    if (known.entry !== undefined && isCurrent(known.entry)) return
    known.entry = learnMac(port, { mac, vlan: record.value.vlan }, 0, tags)
  }
}

function isCurrent(entry: MacEntry): boolean {
  const { mac, port } = entry
  return port.bridge.macs.find(scopedHigh(entry), macLow(mac)) === entry
}

function isKnown(port: VirtualRouterPort, text: string): boolean {
  const ipv4 = parseIp(text)
  if (ipv4 !== undefined) return resolveNextHop(port, ipv4) !== undefined
  const ipv6 = parseIpv6(text)
  return ipv6 !== undefined && resolveNextHop6(port, wordsOf6(ipv6)) !== undefined
}

/** Sets or removes a neighbor that another host has learned. */
function setNeighbor(
  port: VirtualRouterPort,
  text: string,
  mac: number | undefined,
  tags: Tag[],
): void {
  const ipv4 = parseIp(text)
  if (ipv4 !== undefined) {
    if (mac === undefined) port.remoteNeighbors.delete(ipv4 | 0)
    else {
      port.remoteNeighbors.set(ipv4 | 0, mac)
      dropOlder(port, ipv4, mac, tags)
    }
    port.nextHops.delete(ipv4 | 0)
    tags.push(neighborTag(port.id, ipv4))
    return
  }
  const ipv6 = parseIpv6(text)
  if (ipv6 === undefined || port.ipv6 === undefined) return
  const words = wordsOf6(ipv6)
  if (mac === undefined) port.ipv6.remoteNeighbors.delete(words)
  else {
    port.ipv6.remoteNeighbors.set(words, { address: words, mac })
    const own = port.ipv6.learned.get(words)
    if (own !== undefined && own.mac !== mac) port.ipv6.learned.delete(words)
  }
  port.ipv6.nextHops.delete(words)
  tags.push(neighborTag(port.id, words))
}

/** Removes conflicting local entries, because the record from another host is newer. */
function dropOlder(port: VirtualRouterPort, address: number, mac: number, tags: Tag[]): void {
  const own = port.learned.get(address | 0)
  if (own !== undefined && own.mac !== mac) port.learned.delete(address | 0)
  const { peer } = port
  const known = peer?.kind === 'bridge' ? peer.bridge.addresses.get(address | 0) : undefined
  if (peer?.kind === 'bridge' && known?.learned === true && known.mac !== mac)
    removeAddress(peer.bridge, address, tags)
}
