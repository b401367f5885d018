/**
 * Coexistence with other firewalls on this host. Uplink traffic is allowed through, and isolated networks
 * stay isolated.
 */

import { isDeepStrictEqual } from 'node:util'
import type { Links } from '../../datapath/link.ts'
import { isVethName } from '../../names/interface-name.ts'
import { broadcastOf, formatIp, parseCidr } from '../../packet/address.ts'
import type { Problem } from '../../problems/index.ts'
import { subnetOf } from '../../topology/cidr.ts'
import { errorMessage } from '../../values/error.ts'
import type { DesiredState, DesiredTunnel } from './desired.ts'
import type { KernelSettings, Run } from './exec.ts'
import { admitInFirewalld, closeFirewalld, openFirewalld } from './firewalld.ts'
import type { ForwardChain } from './forward/chain.ts'
import {
  findDnsDrops,
  findDroppingChains,
  findNonForwarding,
  readForwardChains,
} from './forward/foreign.ts'
import { guardScript, hasGuard, writeGuard } from './forward-guard.ts'
import {
  bridgesInNftables,
  closedInterfaces,
  closedLinks,
  enableForwarding,
  type Family,
  type FilterTable,
  isDockerBridgeName,
  isForwardingOff,
  listFilters,
  openForward,
  openInput,
  ownsPolicy,
} from './iptables.ts'
import type { HostNetwork } from './network.ts'
import { dockerBridgePrefix } from './nft-match.ts'
import type { HostEnvironment, LanAddress } from './nftables.ts'

/** Inspects the host's other firewalls and opens them for uplinks. */
export class Firewalls {
  readonly #run: Run
  readonly #settings: KernelSettings
  readonly #links: Links
  /** The address families that are open for uplinks, or undefined before the first check. */
  #opened: readonly Family[] | undefined
  /** The families whose DROP policy MidoNet may have set. They need its exceptions even without uplinks. */
  #owned: readonly Family[] = [4, 6]
  /** The families that have the table of forward-guard.ts, each with its script if the table is known to match it. */
  readonly #guards = new Map<Family, string | undefined>()
  #tables: ReadonlyMap<Family, readonly FilterTable[]> = new Map()
  /** The interfaces of the networks that other software isolates from external traffic. */
  #closed: readonly string[] = []
  /** The tunnel inside WireGuard that the other firewalls accept. */
  #admitted: DesiredTunnel | undefined
  #forwardsDns = false
  #problem: Problem | undefined
  /** The versions of the other firewalls (firewall-monitor.ts) that were inspected and that `#chains` are from. */
  #inspectedAt: number | undefined
  #chainsAt: number | undefined
  readonly #chains = new Map<Family, readonly ForwardChain[]>()
  /** The chains of other firewalls that drop uplink traffic, with the inputs of that result. */
  #dropping: readonly Problem[] = []
  #evaluated: readonly [DesiredState, HostNetwork] | undefined
  #nonForwarding: readonly Problem[] = []
  #unreadable: readonly Problem[] = []
  #environment:
    | {
        readonly of: HostNetwork
        readonly named: readonly string[]
        readonly value: HostEnvironment
      }
    | undefined

  constructor(run: Run, settings: KernelSettings, links: Links) {
    this.#run = run
    this.#settings = settings
    this.#links = links
  }

  /** Sets whether the host has the DNS forwarder, which depends on the IPv4 firewalls even without uplinks. */
  setForwardsDns(isOn: boolean): void {
    this.#forwardsDns = isOn
    this.#environment = undefined
    this.#evaluated = undefined
  }

  /** Returns the properties of this host that MidoNet's rules depend on. It is the same object until they change. */
  environment(network: HostNetwork): HostEnvironment {
    const known = this.#environment
    if (known?.of === network && known.named === this.#closed) return known.value
    const closed = closedLinks(network, this.#closed)
    const isolatedAddresses = network.addresses.filter((address) =>
      closed.includes(address.interface),
    )
    const closedSubnets = [...new Set(isolatedAddresses.map(({ cidr }) => subnetOf(cidr)))].sort()
    const lookalikes = network.links
      .map(({ name }) => name)
      .filter((name) => name.startsWith(dockerBridgePrefix) && !closed.includes(name))
      .sort()
    const found = {
      closed,
      lookalikes,
      closedSubnets,
      lan: lanAddresses(network, closed),
      ...(this.#forwardsDns && { forwardsDns: true }),
    }
    const value = known !== undefined && isDeepStrictEqual(known.value, found) ? known.value : found
    this.#environment = { of: network, named: this.#closed, value }
    return value
  }

  get problems(): readonly Problem[] {
    // firewalld's chains drop the traffic in that case, and the remedy is a different one.
    if (this.#problem !== undefined) return [this.#problem]
    return [...this.#dropping, ...this.#nonForwarding, ...this.#unreadable]
  }

  /**
   * Enables forwarding, reads the filter tables, and returns the changes. Known families are read again only if
   * `version` is given and new. This allows no new traffic: call `open` after the isolated networks are protected.
   */
  async inspect(
    families: readonly Family[],
    version: number | undefined,
    inner: DesiredTunnel | undefined,
  ): Promise<readonly string[]> {
    const isNew = !isDeepStrictEqual([families, inner], [this.#opened, this.#admitted])
    const isChanged =
      version !== undefined &&
      (version !== this.#inspectedAt ||
        families.some((family) => isForwardingOff(this.#settings, family)))
    this.#tables = new Map()
    if (!isChanged && !isNew) return []
    this.#inspectedAt = version
    const names = this.#links.list().map(({ name }) => name)
    const notes: string[] = []
    const found = new Map<Family, readonly FilterTable[]>()
    for (const family of new Set([
      ...this.#withDns(families),
      ...(this.#opened ?? []),
      ...this.#owned,
      ...this.#guards.keys(),
      ...((inner ?? this.#admitted) ? [4 as const] : []),
    ])) {
      const isUsed = families.includes(family)
      await this.#inspectGuard(family)
      const guard = () => this.#guard(family)
      if (isUsed && (await enableForwarding(this.#run, this.#settings, family, guard, names)))
        notes.push(`IPv${family} forwarding enabled`)
      found.set(family, await listFilters(this.#run, this.#settings, family))
    }
    this.#tables = found
    this.#owned = [...found].flatMap(([family, tables]) => (ownsPolicy(tables) ? family : []))
    // With Docker's nftables backend, only its map shows a bridge with a custom name.
    const mapped =
      this.#forwardsDns || this.#guards.size > 0 ? await bridgesInNftables(this.#run, 4, true) : []
    this.#closed = [...new Set([...closedInterfaces([...found.values()].flat()), ...mapped])]
    return notes
  }

  /** Adopts the table of an earlier agent, and notices when a reload of the host's ruleset has removed it. */
  async #inspectGuard(family: Family): Promise<void> {
    const isKnown = this.#guards.has(family)
    if (!isKnown && this.#opened !== undefined) return
    if ((await hasGuard(this.#run, family)) !== isKnown) this.#guards.set(family, undefined)
  }

  async #guard(family: Family): Promise<void> {
    const known = this.#environment?.value
    // Before the first check, any interface that is named like Docker's bridges may be one of the LAN.
    const names = known ? [] : this.#links.list().map(({ name }) => name)
    const lookalikes = names.filter(
      (name) => name.startsWith(dockerBridgePrefix) && !isDockerBridgeName(name),
    )
    const script = guardScript(family, known ?? { closed: [], lookalikes, lan: [] })
    if (script !== this.#guards.get(family)) await writeGuard(this.#run, script)
    this.#guards.set(family, script)
  }

  /** Allows uplink traffic through the firewalls that `inspect` found to block it. Returns the changes. */
  async open(families: readonly Family[]): Promise<readonly string[]> {
    if (families.length === 0 && this.#opened?.length !== 0) {
      await closeFirewalld(this.#run)
      this.#problem = undefined
    }
    const notes: string[] = []
    for (const family of this.#guards.keys()) await this.#guard(family)
    const hasLookalikes = (this.#environment?.value.lookalikes?.length ?? 0) > 0
    for (const [family, tables] of this.#tables) {
      const users = { hasUplinks: families.includes(family), closed: this.#closed, hasLookalikes }
      if (await openForward(this.#run, family, tables, users))
        notes.push(`iptables: IPv${family} rules for uplinks restored`)
    }
    if (this.#tables.size > 0 && families.length > 0) {
      const { changed, problem } = await openFirewalld(this.#run)
      if (changed) notes.push('firewalld: uplinks added to a zone')
      this.#problem = problem
    }
    this.#opened = families
    return notes
  }

  /** Lets the firewalls that `inspect` has read accept the tunnel inside WireGuard, or none. Returns the changes. */
  async admit(inner: DesiredTunnel | undefined): Promise<readonly string[]> {
    const tables = this.#tables.get(4)
    if (tables === undefined) return []
    const notes: string[] = []
    if (await openInput(this.#run, tables, inner?.udpPort))
      notes.push('iptables: rules for the encrypted tunnel restored')
    if ((inner ?? this.#admitted) && (await admitInFirewalld(this.#run, inner)))
      notes.push('firewalld: rule for the encrypted tunnel restored')
    this.#admitted = inner
    return notes
  }

  /** Finds the chains of other firewalls that still drop uplink traffic. Call it after `open`. */
  async evaluate(
    families: readonly Family[],
    version: number,
    state: DesiredState,
    network: HostNetwork,
  ): Promise<void> {
    if (version !== this.#chainsAt) this.#chains.clear()
    this.#chainsAt = version
    this.#unreadable = []
    for (const family of this.#withDns(families)) {
      if (this.#chains.has(family)) continue
      try {
        this.#chains.set(family, await readForwardChains(this.#run, this.#settings, family))
      } catch (error) {
        // The own rules are in place, so no container must wait for this check.
        this.#unreadable = [
          { code: 'check-failed', component: "the host's firewall", reason: errorMessage(error) },
        ]
      }
      this.#evaluated = undefined
    }
    this.#nonForwarding = families.length === 0 ? [] : findNonForwarding(this.#settings, network)
    if (this.#evaluated?.[0] === state && this.#evaluated[1] === network) return
    const bridges = this.#forwardsDns ? this.environment(network).closed : []
    this.#dropping = [
      ...families.flatMap((family) =>
        findDroppingChains(this.#chains.get(family) ?? [], family, state, network),
      ),
      ...findDnsDrops(this.#chains.get(4) ?? [], bridges, network),
    ]
    this.#evaluated = [state, network]
  }

  #withDns(families: readonly Family[]): readonly Family[] {
    return this.#forwardsDns && families.length === 0 ? [4] : families
  }
}

/** Returns the host's addresses on broadcast networks. */
function lanAddresses(
  { addresses }: HostNetwork,
  closed: readonly string[],
): readonly LanAddress[] {
  return addresses.flatMap(({ interface: name, cidr }) => {
    const network = parseCidr(cidr)
    if (network === undefined || network.prefixLength > 30) return []
    if (/^(lo|veth.*)$/.test(name) || isVethName(name) || closed.includes(name)) return []
    const address = formatIp(network.address)
    const broadcast = formatIp(broadcastOf(network))
    return [{ interface: name, address, broadcast }]
  })
}
