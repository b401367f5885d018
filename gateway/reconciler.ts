/**
 * Reconciliation of the host with the store. The unit of work is a router: its uplink is planned in the store, and
 * then its interface and rules are updated. Store changes and kernel events select the routers that need this.
 */

import createDebug from 'debug'
import type { Connections, HostEvent, MonitoredLinks } from '../datapath/link.ts'
import type { Cidr } from '../packet/address.ts'
import { protoTcp, protoUdp } from '../packet/extract.ts'
import type { Problem } from '../problems/index.ts'
import { subnetOf } from '../topology/cidr.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { ChangeBatch, Revision, Store } from '../topology/store/store.ts'
import type { DesiredState, VipReservations } from './host/desired.ts'
import { DesiredHost } from './host/desired-host.ts'
import type { KernelSettings, Run } from './host/exec.ts'
import { Firewalls } from './host/firewall.ts'
import { FirewallMonitor, type MonitorRuleset } from './host/firewall-monitor.ts'
import { UplinkCollector } from './host/gc.ts'
import { conflictingSubnets, Interfaces, identifiesNetwork, isUplinkEnd } from './host/interface.ts'
import type { Family } from './host/iptables.ts'
import { HostNetworkCache } from './host/network.ts'
import { type HostEnvironment, renderRuleset } from './host/nftables.ts'
import { findSourceProblems } from './host/source-address.ts'
import { Nftables, type Ruleset } from './host/table.ts'
import { isLinkLocalUse } from './uplink/addressing.ts'
import { affectedRouters } from './uplink/affected.ts'
import { hostOnlyNetworks, subnetsOf, toCidr, uplinkOn } from './uplink/link.ts'
import { routersOverlapping } from './uplink/routed-subnet.ts'
import {
  findHidingSubnet,
  interfaceFor,
  missingUplinks,
  mustMove,
  needsPlan,
  planUplinks,
  routableSubnets,
  routersToPlan,
} from './uplink/uplink.ts'

const log = createDebug('midonet:gateway')

/** The bounds of a reconciliation. */
export const limits = {
  /** The number of routers that a full comparison handles before it yields. */
  routersPerStep: 16,
  /** A plan changes the store, which may call for another. After this many, the result so far is applied. */
  plans: 3,
} as const

/** The host-wide settings that the settings of the uplinks follow. */
const hostSettings = ['net/ipv4/ip_forward', 'net/ipv4/conf/all/rp_filter']

/** The dependencies of a reconciler. */
export interface GatewayReconcilerDependencies {
  readonly store: Store
  readonly links: MonitoredLinks
  readonly hostId: string
  readonly connections?: Connections | undefined
  readonly vipPorts?: VipReservations | undefined
  readonly deletionGuard: DeletionGuard
  readonly isForwarding: () => boolean
  readonly run: Run
  readonly settings: KernelSettings
  readonly monitorRuleset: MonitorRuleset
  readonly recordRepair: (what: string) => void
}

/** Keeps the host equal to the store. Its asynchronous methods must not overlap. */
export class GatewayReconciler {
  readonly #dependencies: GatewayReconcilerDependencies
  readonly #desired: DesiredHost
  readonly #collector: UplinkCollector
  readonly #network: HostNetworkCache
  readonly #interfaces: Interfaces
  readonly #monitor: FirewallMonitor
  readonly #nftables: Nftables
  readonly #firewalls: Firewalls
  /** The routers that store changes have affected, and those that kernel events have, until they are reconciled. */
  #changed = new Set<string>()
  #suspect = new Set<string>()
  /** Whether the next reconciliation must cover everything: at startup, after a failure and after lost events. */
  #needsAll = true
  #hasFailed = false
  #retained: ReadonlySet<string> = new Set()
  /** By router, the subnets that conflict with a network of the host, each with that network's interface. */
  readonly #conflicts = new Map<string, ReadonlyMap<string, string>>()
  /** By router, the subnet of an uplink that hides a link-local service. */
  readonly #hiding = new Map<string, string>()
  /** The UDP ports whose conntrack entries must be flushed once the new rules are applied. */
  readonly #remappedPorts = new Set<number>()
  /** The same for TCP. An unanswered SYN would otherwise reach the next container with the old target's address. */
  readonly #withdrawnPorts = new Set<number>()
  #environment: HostEnvironment = { closed: [], lan: [] }
  #rendered: { readonly state: DesiredState; readonly ruleset: Ruleset } | undefined
  #hostSettings = ''
  #relevant: Revision
  #applied: Revision = -1

  constructor(dependencies: GatewayReconcilerDependencies) {
    const { store, links, hostId, run, settings } = dependencies
    this.#dependencies = dependencies
    this.#desired = new DesiredHost(store, hostId, dependencies.vipPorts)
    this.#collector = new UplinkCollector(hostId, dependencies.deletionGuard)
    this.#network = new HostNetworkCache(links)
    this.#interfaces = new Interfaces(links, settings)
    this.#monitor = new FirewallMonitor(dependencies.monitorRuleset, settings, run)
    this.#nftables = new Nftables(run, this.#monitor.countOwnCommits)
    this.#firewalls = new Firewalls(this.#monitor.run, settings, links)
    this.#relevant = store.revision
  }

  /** The latest revision with a change that concerns this host. */
  get relevant(): Revision {
    return this.#relevant
  }

  /** The latest of those revisions that the host reflects. */
  get applied(): Revision {
    return this.#applied
  }

  /** Whether the last reconciliation has failed. */
  get hasFailed(): boolean {
    return this.#hasFailed
  }

  get state(): DesiredState {
    return this.#desired.state
  }

  get environment(): HostEnvironment {
    return this.#environment
  }

  get problems(): readonly Problem[] {
    const { store, hostId } = this.#dependencies
    const conflicts = [...this.#conflicts].flatMap(([router, found]) => {
      // A network without egress may repeat a subnet of the host on purpose.
      const optional = hostOnlyNetworks(store, hostId, router).flatMap(subnetsOf).map(subnetOf)
      return [...found].filter(([subnet]) => !optional.includes(subnet))
    })
    const sources = this.state.uplinks.flatMap((uplink) => uplink.sources ?? [])
    return [
      ...this.#firewalls.problems,
      ...findSourceProblems(sources, this.#dependencies.links),
      ...[...this.#hiding].map(
        ([router, subnet]): Problem => ({ code: 'uplink-hides-service', router, subnet }),
      ),
      ...conflicts.map(
        ([subnet, name]): Problem => ({ code: 'host-route-conflict', subnet, interface: name }),
      ),
    ]
  }

  /** Records what a commit affects. Returns whether it concerns this host. */
  onChange(batch: ChangeBatch): boolean {
    const { store, hostId } = this.#dependencies
    this.#collector.onChange(batch)
    const routers = affectedRouters(store, hostId, batch.changes)
    if (!this.#desired.onChange(batch) && routers.size === 0) return false
    for (const router of routers) this.#changed.add(router)
    this.#relevant = batch.revision
    return true
  }

  /** Records what a change in the kernel may have damaged. The next `check` repairs it. */
  onEvent(event: HostEvent): void {
    if (event.kind === 'lost') this.#needsAll = true
    const damaged = this.#interfaces.damagedBy(event)
    if (damaged !== undefined) this.#distrust(this.#desired.routerOf(damaged))
    if (!this.#network.onEvent(event)) return
    // The kernel does not report all removals of routes, and any of them may end a conflict.
    for (const router of this.#conflicts.keys()) this.#suspect.add(router)
    if (event.kind === 'route' && isLinkLocalUse(event.route.dst))
      for (const router of this.#desired.routers) this.#suspect.add(router)
    if (event.kind === 'route' && identifiesNetwork(event.route))
      for (const router of routersOverlapping(this.#dependencies.store, [event.route.dst]))
        this.#distrust(router)
  }

  /** Applies the store's changes. @throws GatewayError, LinkError */
  async applyChanges(): Promise<void> {
    await this.#reconcile([], false)
  }

  /**
   * Repairs what other software has changed, in steps between which other work may run. Without `isFull`, this runs
   * no command and dumps no table of the kernel unless a change was detected.
   */
  async *check(isFull: boolean): AsyncGenerator<void> {
    if (isFull) yield* this.#compare()
    const { links, settings, deletionGuard } = this.#dependencies
    links.deliver()
    const before = this.#hostSettings
    this.#hostSettings = hostSettings.map((path) => settings.read(path)).join()
    if (before !== '' && before !== this.#hostSettings)
      for (const router of this.#desired.routers) this.#distrust(router)
    if (this.#retained.size > 0 && deletionGuard.isConfirmed('uplinks')) this.#needsAll = true
    const suspect = this.#suspect
    this.#suspect = new Set()
    await this.#reconcile(suspect, true)
  }

  /** Compares all uplinks with the store and the kernel, for the changes that cause no event. */
  async *#compare(): AsyncGenerator<void> {
    const { store, links, hostId } = this.#dependencies
    links.readAll()
    this.#network.invalidate()
    yield
    const isRetaining = this.#collector.retained(store, links).size > 0
    if (isRetaining || this.#retained.size > 0) this.#needsAll = true
    if (!this.#needsAll) {
      await this.#removeStrays(true)
      const routers = [...new Set([...routersToPlan(store, hostId), ...this.#desired.routers])]
      while (routers.length > 0 && !this.#needsAll && this.#retained.size === 0) {
        yield
        const some = routers.splice(0, limits.routersPerStep)
        for (const router of some) this.#interfaces.distrust(interfaceFor(hostId, router))
        await this.#reconcile(some, false)
      }
    }
    yield
  }

  /** Makes the next `check` read the other firewalls, even if no change was detected. */
  distrustFirewalls(): void {
    this.#monitor.invalidate()
  }

  /** Sets whether the next reconciliation writes the rules of the DNS forwarder. */
  setForwardsDns(isOn: boolean): void {
    this.#firewalls.setForwardsDns(isOn)
  }

  /** Makes the next reconciliation cover everything, because a commit or an event was not recorded. */
  distrustAll(): void {
    this.#needsAll = true
    this.#relevant = this.#dependencies.store.revision
  }

  close(): void {
    this.#monitor.close()
  }

  #distrust(router: string | undefined): void {
    if (router === undefined) return
    this.#interfaces.distrust(interfaceFor(this.#dependencies.hostId, router))
    this.#suspect.add(router)
  }

  /** Reconciles some routers, and those that store changes have affected. `isCheck` includes the other firewalls. */
  async #reconcile(some: Iterable<string>, isCheck: boolean): Promise<void> {
    const { links } = this.#dependencies
    links.deliver()
    const isAll = this.#needsAll
    const isFirst = this.#applied < 0
    this.#needsAll = false
    try {
      if (isAll) this.#network.invalidate()
      const { routers, revision, isPlanned } = await this.#plan(some, isAll)
      for (const router of (await this.#dependencies.vipPorts?.update()) ?? []) routers.add(router)
      // At startup, a complete store shows that a previous agent had set up the host.
      await this.#applyInterfaces(routers, isAll, isFirst && !isPlanned)
      if (isFirst) this.#remappedPorts.clear()
      // The rules of the previous agent are the only record of the retained uplinks, so they are left in place.
      if (this.state.uplinks.length > 0 || this.#retained.size === 0)
        await this.#applyRules(!isFirst && (isCheck || isAll), !isFirst && !isPlanned)
      this.#applied = Math.max(this.#applied, revision)
      this.#hasFailed = false
    } catch (error) {
      this.#hasFailed = true
      this.#needsAll = true
      this.#monitor.invalidate()
      throw error
    }
  }

  /** Updates the uplinks in the store. Returns the routers that it has handled, and the revision that they cover. */
  async #plan(some: Iterable<string>, isAll: boolean) {
    const { store, links, hostId } = this.#dependencies
    const routers = new Set<string>()
    for (let count = 0; ; count++) {
      const revision = this.#relevant
      let pending = this.#changed
      this.#changed = new Set()
      if (count === 0) for (const router of some) pending.add(router)
      const isFull = isAll && count === 0
      if (pending.size === 0 && !isFull) return { routers, revision, isPlanned: count > 0 }
      const wasRetaining = this.#retained.size > 0
      this.#retained = this.#collector.retained(
        store,
        links,
        isFull || wasRetaining ? undefined : pending,
      )
      if (isFull || wasRetaining)
        pending = new Set([...pending, ...routersToPlan(store, hostId), ...this.#desired.routers])
      for (const router of pending) routers.add(router)
      const isWritten = await this.#planRouters(pending)
      if (!isWritten || count + 1 === limits.plans)
        return { routers, revision, isPlanned: isWritten || count > 0 }
    }
  }

  /** Returns whether the store had to change. */
  async #planRouters(routers: ReadonlySet<string>): Promise<boolean> {
    const { store, links, hostId } = this.#dependencies
    const network = this.#network.read()
    const routes = [...network.routes, ...network.routes6]
    for (const router of routers) {
      const found = conflictingSubnets(links, routes, routableSubnets(store, hostId, [router]))
      if (found.size === 0) this.#conflicts.delete(router)
      else this.#conflicts.set(router, found)
    }
    const foreign = new Set([...this.#conflicts.values()].flatMap((found) => [...found.keys()]))
    const linkLocal = [
      ...network.addresses.map(({ cidr }) => cidr),
      ...routes.map(({ dst }) => dst),
    ]
      .filter(isLinkLocalUse)
      .map(toCidr)
    for (const router of routers) {
      const subnet = findHidingSubnet(store, hostId, router, linkLocal)
      if (subnet === undefined) this.#hiding.delete(router)
      else this.#hiding.set(router, subnet)
    }
    const postponed = this.#postponeMoves(routers, linkLocal)
    const hostState = { retained: this.#retained, foreign, linkLocal, postponed }
    if (!needsPlan(store, hostId, hostState, routers)) return false
    // The links are created first, because the datapath attaches them as soon as it sees their bindings.
    const missing = missingUplinks(store, hostId, routers)
    for (const pair of missing) this.#interfaces.prepare(pair)
    // The store has the addresses of all uplinks except the retained ones.
    const retained = this.#retained.size > 0 ? links.addresses().map(({ cidr }) => cidr) : []
    const taken = [...linkLocal, ...retained.filter(isLinkLocalUse).map(toCidr)]
    await store.transact((draft) => planUplinks(draft, hostId, taken, hostState, routers), {
      isCleanup: missing.length === 0,
    })
    return true
  }

  /**
   * Returns the routers whose uplink moves in a later check. The kernel's flows carry the traffic of an existing
   * uplink, but only the forwarding worker can answer ARP requests for a new address.
   */
  #postponeMoves(routers: ReadonlySet<string>, linkLocal: readonly Cidr[]): ReadonlySet<string> {
    const { store, links, hostId, isForwarding } = this.#dependencies
    const postponed = new Set<string>()
    if (isForwarding()) return postponed
    for (const router of routers) {
      const uplink = uplinkOn(store, hostId, router)
      if (uplink === undefined || !mustMove(store, uplink, linkLocal)) continue
      if (links.find(uplink.interface) === undefined) continue
      postponed.add(router)
      this.#suspect.add(router)
    }
    return postponed
  }

  async #applyInterfaces(
    routers: ReadonlySet<string>,
    isAll: boolean,
    isAdopting: boolean,
  ): Promise<void> {
    const { links, hostId } = this.#dependencies
    // Events may have arrived during the plan's transaction.
    links.deliver()
    const updates = this.#desired.update(routers, this.#retained, isAll)
    for (const { udpPorts } of updates) for (const port of udpPorts) this.#remappedPorts.add(port)
    for (const { tcpPorts } of updates) for (const port of tcpPorts) this.#withdrawnPorts.add(port)
    for (const { router, before, uplink } of updates) {
      const name = uplink?.interface ?? before?.interface ?? interfaceFor(hostId, router)
      if (isAll && before !== undefined) this.#interfaces.distrust(name)
      if (uplink === undefined && this.#retained.has(name)) continue
      const changes = uplink ? this.#interfaces.ensure(uplink) : await this.#interfaces.remove(name)
      this.#report(changes, isAdopting || uplink === before)
    }
    if (isAll) await this.#removeStrays(isAdopting)
  }

  /** Removes the uplinks that the kernel has, but that belong to no router. */
  async #removeStrays(isRepair: boolean): Promise<void> {
    for (const { name } of this.#dependencies.links.list().filter(isUplinkEnd))
      if (this.#desired.routerOf(name) === undefined && !this.#retained.has(name))
        this.#report(await this.#interfaces.remove(name), isRepair)
  }

  async #applyRules(isCheck: boolean, isRepairing: boolean): Promise<void> {
    const { state } = this
    const { connections } = this.#dependencies
    const hasIpv6 = state.uplinks.some(({ link6 }) => link6 !== undefined)
    const families: readonly Family[] = hasIpv6 ? [4, 6] : state.uplinks.length > 0 ? [4] : []
    const version = isCheck ? this.#monitor.readVersion() : undefined
    const isRepair = isCheck && isRepairing
    const inner = state.tunnels?.find(({ innerSubnet }) => innerSubnet !== undefined)
    this.#report(await this.#firewalls.inspect(families, version, inner), isRepair)
    const network = this.#network.read()
    const environment = this.#firewalls.environment(network)
    const isRestored = await this.#nftables.apply(this.#render(state, environment))
    if (isRestored) this.#report(['nftables: table inet midonet restored'], true)
    if (this.#remappedPorts.size > 0) connections?.forget(protoUdp, this.#remappedPorts)
    this.#remappedPorts.clear()
    if (this.#withdrawnPorts.size > 0) connections?.forget(protoTcp, this.#withdrawnPorts)
    this.#withdrawnPorts.clear()
    // The table is applied first, because it must filter the traffic that the other firewalls then let
    // through.
    this.#report(await this.#firewalls.open(families), isRepair)
    this.#report(await this.#firewalls.admit(inner), isRepair)
    if (version !== undefined) await this.#firewalls.evaluate(families, version, state, network)
  }

  #render(state: DesiredState, environment: HostEnvironment): Ruleset {
    if (this.#rendered?.state === state && this.#environment === environment)
      return this.#rendered.ruleset
    // Containers on Docker's own bridges must not reach the tunnels either.
    const guardsTunnels = (state.tunnels?.length ?? 0) > 0 && environment.closed.length > 0
    const isEncrypted = state.tunnels?.some(({ innerSubnet }) => innerSubnet) === true
    const isNeeded =
      state.uplinks.length > 0 || guardsTunnels || isEncrypted || environment.forwardsDns
    this.#rendered = { state, ruleset: isNeeded ? renderRuleset(state, environment) : new Map() }
    this.#environment = environment
    return this.#rendered.ruleset
  }

  #report(changes: readonly string[], isRepair: boolean): void {
    for (const what of changes) {
      log('%s', what)
      if (isRepair) this.#dependencies.recordRepair(what)
    }
  }
}
