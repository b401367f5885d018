/**
 * The records that this host publishes through the store: learned MAC addresses, neighbors, and active ports.
 * Other hosts apply them in simulator/compile/remote-learned.ts.
 *
 * A host publishes only if it has peers or serves OpenStack. It withdraws its records when they become
 * invalid.
 */
import { formatIp, formatMac } from '../packet/address.ts'
import { formatWords6 } from '../packet/address6.ts'
import type { MacEntry, VirtualRouterPort } from '../simulator/device/device.ts'
import type { AnyAddress } from '../simulator/table/tag.ts'
import type { ChangedMac } from '../simulator/walk/effect.ts'
import { learnedMacId, learnedNeighborId } from '../topology/learned.ts'
import type { ObjectOf } from '../topology/model.ts'
import type { NatRequest } from '../topology/nat-share.ts'

/** The size of the write queue. */
export const limits = {
  /** The number of unwritten records. Further records stay local. */
  pending: 20_000,
} as const

/** A record to write to the store. An undefined value deletes the record if this host owns it. */
export type SharedUpdate =
  | {
      readonly kind: 'learnedMac'
      readonly id: string
      readonly value: ObjectOf<'learnedMac'> | undefined
    }
  | {
      readonly kind: 'learnedNeighbor'
      readonly id: string
      readonly value: ObjectOf<'learnedNeighbor'> | undefined
    }
  | {
      readonly kind: 'portActive'
      readonly id: string
      readonly value: ObjectOf<'portActive'> | undefined
    }
  /** A change to the topology itself. */
  | { readonly kind: 'changedMac'; readonly id: string; readonly value: ChangedMac }
  /** A request to acquire or release SNAT ports. */
  | { readonly kind: 'natRequest'; readonly id: string; readonly value: NatRequest }

/** Coalesces the records that are to be written. */
export class Sharing {
  readonly #host: string
  readonly #isOn: () => boolean
  readonly #pending = new Map<string, SharedUpdate>()

  constructor(host: string, isOn: () => boolean) {
    this.#host = host
    this.#isOn = isOn
  }

  get isOn(): boolean {
    return this.#isOn()
  }

  /** Returns and clears the pending records. */
  take(): readonly SharedUpdate[] {
    if (this.#pending.size === 0) return nothing
    const updates = [...this.#pending.values()]
    this.#pending.clear()
    return updates
  }

  putMac({ mac, vlan, port }: MacEntry): void {
    const bridge = port.bridge.id
    const id = learnedMacId(bridge, vlan, formatMac(mac))
    const value = { id, bridge, vlan, mac: formatMac(mac), port: port.id, host: this.#host }
    this.#add({ kind: 'learnedMac', id, value })
  }

  dropMac({ mac, vlan, port }: MacEntry): void {
    const id = learnedMacId(port.bridge.id, vlan, formatMac(mac))
    this.#add({ kind: 'learnedMac', id, value: undefined })
  }

  putNeighbor(port: VirtualRouterPort, address: AnyAddress, mac: number): void {
    const text = format(address)
    const router = port.router.id
    const id = learnedNeighborId(router, text)
    const value = { id, router, port: port.id, address: text, mac: formatMac(mac) }
    this.#add({ kind: 'learnedNeighbor', id, value: { ...value, host: this.#host } })
  }

  dropNeighbor(port: VirtualRouterPort, address: AnyAddress): void {
    const id = learnedNeighborId(port.router.id, format(address))
    this.#add({ kind: 'learnedNeighbor', id, value: undefined })
  }

  /** Withdraws a record by its id in the store. */
  drop(kind: 'learnedMac' | 'learnedNeighbor', id: string): void {
    this.#add({ kind, id, value: undefined })
  }

  /** Publishes whether a local port's interface is attached to the datapath. */
  putActive(port: string, isActive: boolean): void {
    const value = isActive ? { id: port, host: this.#host } : undefined
    this.#add({ kind: 'portActive', id: port, value })
  }

  /** Records a local endpoint's new MAC address, even on a single host. */
  changeMac(value: ChangedMac): void {
    this.#keep({ kind: 'changedMac', id: value.port, value })
  }

  /** Queues a request for SNAT ports. It replaces a pending request with the same name. */
  requestPorts(name: string, value: NatRequest): void {
    this.#keep({ kind: 'natRequest', id: name, value })
  }

  #add(update: SharedUpdate): void {
    if (this.isOn) this.#keep(update)
  }

  #keep(update: SharedUpdate): void {
    const name = `${update.kind} ${update.id}`
    if (this.#pending.has(name) || this.#pending.size < limits.pending)
      this.#pending.set(name, update)
  }
}

const nothing: readonly SharedUpdate[] = []

function format(address: AnyAddress): string {
  return typeof address === 'number' ? formatIp(address) : formatWords6(address)
}
