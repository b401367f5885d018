/**
 * Coexistence with other firewalls on this host. Uplink traffic is allowed through, and isolated networks
 * stay isolated.
 */

import type { Links } from '../../datapath/link.ts'
import { broadcastOf, formatIp, parseCidr } from '../../packet/address.ts'
import type { Problem } from '../../text/problem/index.ts'
import { subnetOf } from '../../topology/cidr.ts'
import type { DesiredState } from './desired.ts'
import type { Run, Settings } from './exec.ts'
import { closeFirewalld, openFirewalld } from './firewalld.ts'
import { findDroppingChains, findNonForwarding, readForwardChains } from './forward/foreign.ts'
import {
  closedInterfaces,
  closedLinks,
  closeForward,
  enableForwarding,
  type Family,
  type FilterTable,
  listFilters,
  openForward,
} from './iptables.ts'
import type { HostEnvironment, LanAddress } from './nftables.ts'
import { dockerBridgePrefix } from './nftables.ts'

/** Other firewalls are evaluated in every third check, because that runs several commands. */
const checksPerEvaluation = 3

/** Inspects the host's other firewalls and opens them for uplinks. */
export class Firewalls {
  readonly #run: Run
  readonly #settings: Settings
  readonly #links: Links
  /** The address families that are open for uplinks, or undefined before the first check. */
  #opened: readonly Family[] | undefined
  #tables: ReadonlyMap<Family, readonly FilterTable[]> = new Map()
  /** The interfaces of the networks that other software isolates from external traffic. */
  #closed: readonly string[] = []
  #problem: Problem | undefined
  /** The chains of other firewalls, and the interfaces, that drop uplink traffic. */
  #dropping: readonly Problem[] = []
  #checks = 0

  constructor(run: Run, settings: Settings, links: Links) {
    this.#run = run
    this.#settings = settings
    this.#links = links
  }

  /** The properties of this host that MidoNet's rules depend on. */
  get environment(): HostEnvironment {
    const closed = closedLinks(this.#links, this.#closed)
    const isolatedAddresses = this.#links
      .addresses()
      .filter((one) => closed.includes(one.interface))
    const closedSubnets = [...new Set(isolatedAddresses.map(({ cidr }) => subnetOf(cidr)))].sort()
    const lookalikes = this.#links
      .list()
      .map(({ name }) => name)
      .filter((name) => name.startsWith(dockerBridgePrefix) && !closed.includes(name))
      .sort()
    return { closed, lookalikes, closedSubnets, lan: lanAddresses(this.#links, closed) }
  }

  get problems(): readonly Problem[] {
    // firewalld's chains drop the traffic in that case, and the remedy is a different one.
    return this.#problem === undefined ? this.#dropping : [this.#problem]
  }

  /**
   * Enables forwarding, reads the filter tables, and returns the changes. Known families are read again only
   * if `checking` is set. This allows no new traffic: call `open` after the isolated networks are protected.
   */
  async inspect(families: readonly Family[], checking: boolean): Promise<readonly string[]> {
    const isNew = families.some((family) => !this.#opened?.includes(family))
    this.#tables = new Map()
    if (!checking && !isNew) return []
    const names = this.#links.list().map(({ name }) => name)
    const notes: string[] = []
    const found = new Map<Family, readonly FilterTable[]>()
    for (const family of families) {
      if (await enableForwarding(this.#run, this.#settings, family, names))
        notes.push(`IPv${family} forwarding enabled`)
      found.set(family, await listFilters(this.#run, this.#settings, family))
    }
    this.#tables = found
    this.#closed = closedInterfaces([...found.values()].flat())
    return notes
  }

  /** Allows uplink traffic through the firewalls that `inspect` found to block it. Returns the changes. */
  async open(families: readonly Family[]): Promise<readonly string[]> {
    if (families.length === 0 && this.#opened?.length !== 0) {
      await closeForward(this.#run, this.#settings)
      await closeFirewalld(this.#run)
      this.#problem = undefined
    }
    const notes: string[] = []
    for (const [family, tables] of this.#tables)
      if (await openForward(this.#run, family, tables))
        notes.push(`iptables: IPv${family} rules for uplinks restored`)
    if (this.#tables.size > 0) {
      const { changed, problem } = await openFirewalld(this.#run)
      if (changed) notes.push('firewalld: uplinks added to a zone')
      this.#problem = problem
    }
    this.#opened = families
    return notes
  }

  /** Makes the next `evaluate` read the chains again. */
  invalidate(): void {
    this.#checks = 0
  }

  /** Finds the chains of other firewalls that still drop uplink traffic. Call it after `open`. */
  async evaluate(families: readonly Family[], state: DesiredState): Promise<void> {
    if (this.#checks++ % checksPerEvaluation !== 0 && this.#dropping.length === 0) return
    const found: Problem[] = []
    for (const family of families) {
      const chains = await readForwardChains(this.#run, this.#settings, family)
      found.push(...findDroppingChains(chains, family, state, this.#links))
    }
    if (families.length > 0) found.push(...findNonForwarding(this.#settings, this.#links))
    this.#dropping = found
  }
}

/** Returns the host's addresses on broadcast networks. */
function lanAddresses(links: Links, closed: readonly string[]): readonly LanAddress[] {
  return links.addresses().flatMap(({ interface: name, cidr }) => {
    const network = parseCidr(cidr)
    if (network === undefined || network.prefixLength > 30) return []
    if (/^(lo|m[bnpu][0-9a-f]{11}|veth.*)$/.test(name) || closed.includes(name)) return []
    const [address, broadcast] = [formatIp(network.address), formatIp(broadcastOf(network))]
    return [{ interface: name, address, broadcast }]
  })
}
