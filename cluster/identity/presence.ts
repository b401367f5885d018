/**
 * Whether this machine is the member that its state directory describes. A machine that has never had the member's
 * address leaves the store and etcd alone, because a copy would delete the containers of the original there.
 *
 *   has the address                             the member
 *   another address in the subnet, same MAC     the member, which takes that address unless a twin has the old one
 *   another MAC, or a twin at the old address   a copy, until an operator decides
 */
import { interfacesOf } from '../../core/host/host.ts'
import type { Problem } from '../../problems/index.ts'
import { addressOf, subnetOf } from '../../topology/cidr.ts'
import { findPlace, sourceOfDefaultRoute } from '../checks.ts'
import { discardKey } from '../encryption/key.ts'
import type { ActiveMember } from '../host.ts'
import { type Place, publicAddressOf } from '../membership.ts'
import { hasTwinAt } from './twin.ts'

/** The presence of one member. */
export class Presence {
  readonly #member: ActiveMember
  #hasAddress = false
  #wasConfirmed = false
  #isStarting = true

  constructor(member: ActiveMember) {
    this.#member = member
  }

  /** Whether this machine may act as the member. */
  get isConfirmed(): boolean {
    return this.#wasConfirmed && this.#member.membership.isCopy !== true
  }

  get hasAddress(): boolean {
    return this.#hasAddress
  }

  get problems(): readonly Problem[] {
    const { host, membership } = this.#member
    if (this.#hasAddress && membership.isCopy !== true) return []
    const [first] = interfacesOf(host.links).flatMap(({ addresses }) => addresses.map(addressOf))
    const current = this.#nearby?.address ?? sourceOfDefaultRoute(host) ?? first ?? 'ADDRESS'
    return membership.isCopy === true
      ? [{ code: 'cluster-copy', address: publicAddressOf(membership), current }]
      : [{ code: 'cluster-address-lost', address: membership.address, current }]
  }

  /** Compares the machine with the membership. The first call precedes the start of everything else. */
  async check(): Promise<void> {
    const { host, membership } = this.#member
    try {
      const held = findPlace(host, membership.address)
      this.#hasAddress = held !== undefined
      if (membership.isCopy === true) return
      if (held === undefined) return await this.#followAddress()
      // Behind NAT, the machines of two sites can have the same address.
      if (this.#isOtherMachine && membership.advertised !== undefined) return this.markCopy()
      if (held.mac !== membership.mac) this.#member.save({ mac: held.mac })
      this.#wasConfirmed = true
    } finally {
      this.#isStarting = false
    }
  }

  /** Takes this machine out of the cluster until an operator decides. */
  markCopy(): void {
    const { host } = this.#member
    // WireGuard would make the other hosts send the packets of the member here.
    discardKey(host.settings.stateDir)
    this.#member.save({ isCopy: true })
    if (!this.#isStarting) host.restart()
  }

  get #nearby(): Place | undefined {
    return findPlace(this.#member.host, subnetOf(this.#member.membership.subnet))
  }

  get #isOtherMachine(): boolean {
    const { host, membership } = this.#member
    const { mac } = membership
    return mac !== undefined && !interfacesOf(host.links).some((link) => link.mac === mac)
  }

  async #followAddress(): Promise<void> {
    const { host, membership } = this.#member
    const place = this.#nearby
    const isOther = !this.#wasConfirmed && this.#isOtherMachine
    // The network may come up later. The host publishes its new key if it turns out to be the member.
    if (isOther && this.#isStarting) discardKey(host.settings.stateDir)
    if (place !== undefined && isOther) return this.markCopy()
    if (place === undefined && this.#wasConfirmed) return
    const isReachable = place !== undefined || sourceOfDefaultRoute(host) !== undefined
    if (isReachable && (await hasTwinAt(host.files, publicAddressOf(membership))))
      return this.markCopy()
    if (place === undefined) return
    this.#member.save({ ...place, moves: (membership.moves ?? 0) + 1 })
    console.error(
      `midonet: this host has lost the address ${membership.address}, and takes ${place.address}`,
    )
    this.#hasAddress = true
    if (this.#isStarting) this.#wasConfirmed = true
    else host.restart()
  }
}
