/**
 * The gateway, which provides egress and published ports for virtual routers on this host.
 *
 *   router ─ port with NAT chains ═ mn… ════ mu… ═ host: one address per router, nftables
 *
 * The desired state comes from the store. The host is compared with it and repaired after each change and
 * every few seconds.
 */

import createDebug from 'debug'
import type { Connections, Links } from '../datapath/link.ts'
import { protoUdp } from '../packet/extract.ts'
import type { Problem } from '../text/problem/index.ts'
import { type Repair, recordRepair } from '../text/repair.ts'
import { DeletionGuard } from '../topology/deletion-guard.ts'
import type { Endpoint, Route } from '../topology/model.ts'
import type { Change, ChangeBatch, Revision, Store } from '../topology/store/store.ts'
import { isUplinkRoute } from '../topology/uplink.ts'
import { asGatewayError, GatewayError, stopped } from './error.ts'
import {
  FastPathController,
  type FastPathParts,
  type FastPathStatus,
} from './fast-path/controller.ts'
import {
  changedUdpPorts,
  type DesiredState,
  desiredState,
  loopbackTarget,
  withRetained,
} from './host/desired.ts'
import { kernelSettings, type Run, runCommand, type Settings } from './host/exec.ts'
import { Firewalls } from './host/firewall.ts'
import { closeFirewalld } from './host/firewalld.ts'
import { UplinkCollector } from './host/gc.ts'
import {
  conflictingSubnets,
  ensureInterfaces,
  ensurePair,
  removeInterfaces,
} from './host/interface.ts'
import { closeForward, type Family } from './host/iptables.ts'
import { type HostEnvironment, Nftables, renderRuleset } from './host/nftables.ts'
import { toCidr } from './uplink/link.ts'
import { missingUplinks, needsPlan, planUplinks, routableSubnets } from './uplink/uplink.ts'

const log = createDebug('midonet:gateway')

/** The timeouts and limits of the gateway. */
export const limits = {
  /** The time after which a caller that waits for a change gets an error. */
  settledMs: 15_000,
  /** The interval for checking links, routes and rules while the store does not change. */
  checkMs: 3_000,
  repairs: 1_000,
  waiting: 4_096,
} as const

/** The settings and dependencies of the gateway. */
export interface GatewaySettings {
  readonly store: Store
  readonly links: Links
  readonly hostId: string
  /**
   * The kernel's conntrack table. Without it, a continuously sending UDP client stays with a port's previous
   * target.
   */
  readonly connections?: Connections
  readonly fastPath?: FastPathParts
  /** The guard that holds back unusually large removals. */
  readonly held?: DeletionGuard
  /** Overrides `limits.checkMs` in tests. */
  readonly checkMs?: number | undefined
  /** Overrides how commands are run in tests. */
  readonly run?: Run
  /** Overrides the kernel settings in tests. */
  readonly settings?: Settings
}

/** The uplinks, the number of port mappings and the problems of the gateway. */
export interface GatewayStatus {
  readonly uplinks: readonly {
    readonly router: string
    readonly interface: string
    readonly hostAddress: string
    readonly subnets: readonly string[]
  }[]
  readonly publications: number
  /** The current problems. */
  readonly problems: readonly Problem[]
}

/** A running gateway. */
export interface Gateway {
  /** Resolves when the host reflects every change up to `revision`. @throws GatewayError */
  settled(revision: Revision): Promise<void>
  /** Compares the host and its other firewalls with the store now, and repairs it. Never rejects. */
  check(): Promise<void>
  /** The latest repairs, oldest first. */
  readonly repairs: readonly Repair[]
  /** The number of completed comparisons of the host with the store. */
  readonly passes: number
  /** Returns the target of a TCP port that is published on [::1]. */
  loopbackTarget(hostPort: number): { readonly host: string; readonly port: number } | undefined
  status(): GatewayStatus
  /** Returns the inputs of the host's current nftables rules. */
  ruleInputs(): { readonly state: DesiredState; readonly environment: HostEnvironment }
  /** Undefined if the fast path is off. Reading this counts the connections, which takes milliseconds. */
  readonly fastPath: FastPathStatus | undefined
  /** Stops watching and repairing. Links and rules stay in place and keep working. */
  close(): Promise<void>
}

/** Starts maintaining the uplinks of this host's routers. Returns immediately; `settled` waits for the result. */
export function startGateway(settings: GatewaySettings): Gateway {
  return new HostGateway(settings)
}

/** Removes links, rules and the nftables table from the kernel; the store keeps its objects. */
export async function removeAll(
  settings: Pick<GatewaySettings, 'links' | 'run' | 'settings'>,
): Promise<void> {
  const run = settings.run ?? runCommand
  removeInterfaces(settings.links)
  await closeForward(run, settings.settings ?? kernelSettings)
  await closeFirewalld(run)
  await new Nftables(run).remove()
}

interface Waiter {
  readonly revision: Revision
  readonly resolve: () => void
  readonly reject: (error: GatewayError) => void
  readonly timer: NodeJS.Timeout
}

class HostGateway implements Gateway {
  readonly #store: Store
  readonly #links: Links
  readonly #host: string
  readonly #run: Run
  readonly #settings: Settings
  readonly #connections: Connections | undefined
  readonly #collector: UplinkCollector
  /** The UDP ports whose conntrack entries must be flushed once the new rules are applied. */
  readonly #remappedPorts = new Set<number>()
  readonly #nftables: Nftables
  readonly #firewalls: Firewalls
  readonly #fastPath: FastPathController | undefined
  readonly #stopWatch: () => void
  readonly #repairs: Repair[] = []
  readonly #waiting = new Set<Waiter>()
  #state: DesiredState = { uplinks: [], portMappings: [] }
  #environment: HostEnvironment = { closed: [], lan: [] }
  /** The latest revision with a relevant change. `#applied` is the latest revision that the host reflects. */
  #relevant: Revision
  #applied: Revision = -1
  #problem: string | undefined
  /** The subnets that conflict with a network of the host, each with that network's interface. */
  #conflicts: ReadonlyMap<string, string> = new Map()
  #working: Promise<void> | undefined
  #isDirty = false
  #timer: NodeJS.Timeout | undefined
  readonly #checkMs: number
  #passes = 0
  #closed = false

  constructor(settings: GatewaySettings) {
    this.#store = settings.store
    this.#links = settings.links
    this.#host = settings.hostId
    this.#run = settings.run ?? runCommand
    this.#settings = settings.settings ?? kernelSettings
    this.#checkMs = settings.checkMs ?? limits.checkMs
    this.#connections = settings.connections
    this.#nftables = new Nftables(this.#run)
    this.#firewalls = new Firewalls(this.#run, this.#settings, this.#links)
    this.#fastPath =
      settings.fastPath && new FastPathController(settings.fastPath, this.#links, this.#store)
    this.#collector = new UplinkCollector(this.#host, settings.held ?? new DeletionGuard())
    this.#relevant = this.#store.revision
    this.#stopWatch = this.#store.watch((batch) => this.#onChange(batch))
    this.#wake()
  }

  get repairs(): readonly Repair[] {
    return this.#repairs
  }

  get passes(): number {
    return this.#passes
  }

  get fastPath(): FastPathStatus | undefined {
    return this.#fastPath?.status
  }

  settled(revision: Revision): Promise<void> {
    // The store is no longer watched after close.
    const needed = this.#closed ? revision : Math.min(revision, this.#relevant)
    if (this.#applied >= needed) return Promise.resolve()
    if (this.#closed) return Promise.reject(stopped())
    if (this.#waiting.size >= limits.waiting)
      return Promise.reject(
        new GatewayError('TIMEOUT', 'too many changes are waiting for the gateway; try again'),
      )
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => {
        this.#waiting.delete(waiting)
        const reason = this.#problem ?? 'it is busy'
        reject(
          new GatewayError('TIMEOUT', `the gateway did not apply the change in time: ${reason}`),
        )
      }, limits.settledMs)
      const waiting = { revision: needed, resolve, reject, timer }
      this.#waiting.add(waiting)
      this.#wake()
    })
  }

  async check(): Promise<void> {
    this.#firewalls.invalidate()
    this.#wake()
    await this.#working
  }

  loopbackTarget(hostPort: number) {
    return loopbackTarget(this.#state, hostPort)
  }

  ruleInputs() {
    return { state: this.#state, environment: this.#environment }
  }

  status(): GatewayStatus {
    return {
      uplinks: this.#state.uplinks.map((uplink) => ({
        router: uplink.router,
        interface: uplink.interface,
        hostAddress: uplink.hostAddress,
        subnets: uplink.subnets.map(({ subnet }) => subnet),
      })),
      publications: this.#state.portMappings.length,
      problems: [
        ...(this.#problem === undefined
          ? []
          : [{ code: 'gateway-failed', reason: this.#problem } as const]),
        ...this.#firewalls.problems,
        ...[...this.#conflicts].map(
          ([subnet, name]): Problem => ({ code: 'host-route-conflict', subnet, interface: name }),
        ),
      ],
    }
  }

  async close(): Promise<void> {
    this.#closed = true
    this.#stopWatch()
    clearTimeout(this.#timer)
    await this.#working
    this.#settleWaiters(Number.POSITIVE_INFINITY, stopped())
  }

  #onChange(batch: ChangeBatch): void {
    this.#collector.onChange(batch)
    if (!batch.changes.some((change) => this.#isRelevant(change))) return
    this.#relevant = batch.revision
    this.#wake()
  }

  /** Returns whether a change can affect the desired state of the host. */
  #isRelevant(change: Change): boolean {
    switch (change.kind) {
      case 'network':
      case 'router':
      // The running agents decide whether egress modes can be stored.
      case 'hostAlive':
      case 'hostFormat':
      case 'loadBalancer':
      case 'tunnelZone':
        return true
      case 'uplink':
        // An update of another host's uplink changes only its egress modes.
        return (
          change.before === undefined ||
          change.value === undefined ||
          change.value.host === this.#host
        )
      case 'zoneMember':
        return (change.value ?? change.before)?.host === this.#host
      case 'vip':
        return change.value?.published !== undefined || change.before?.published !== undefined
      case 'endpoint':
        return this.#isServed(change.value) || this.#isServed(change.before)
      case 'route':
        return affectsUplinks(change.value) || affectsUplinks(change.before)
      case 'port':
      case 'binding':
        // The port or binding of an uplink was deleted.
        return change.value === undefined && this.#state.uplinks.some(({ id }) => id === change.id)
      case 'host':
      case 'bridge':
      case 'pool':
      case 'address':
      case 'dockerName':
      case 'chain':
      case 'rule':
      case 'portGroup':
      case 'addressGroup':
      case 'groupedAddress':
      case 'portActive':
      case 'learnedMac':
      case 'learnedNeighbor':
      case 'learnedRoute':
      case 'dhcpSubnet':
      case 'dhcpHost':
      case 'qosPolicy':
      case 'traceRequest':
      case 'balancerPool':
      case 'poolMember':
      case 'healthMonitor':
      case 'mirror':
      case 'bgpPeer':
      case 'bgpNetwork':
      case 'vtep':
      case 'vtepBinding':
      case 'vtepPort':
      case 'vtepState':
      case 'reportRequest':
      case 'hostReport':
      case 'natShare':
      case 'neutron':
        return false
    }
  }

  /** Returns whether an endpoint has published ports, or needs individual routes or rules on this host. */
  #isServed(endpoint: Endpoint | undefined): boolean {
    if (endpoint === undefined) return false
    if (endpoint.publications.length > 0) return true
    if (endpoint.host !== this.#host) return false
    const { uplinks } = this.#state
    return uplinks.some(
      ({ isShared, routedAddresses }) => isShared || routedAddresses.overrides.length > 0,
    )
  }

  /** Requests a reconciliation. Requests that arrive while one is running are coalesced into one more. */
  #wake(): void {
    if (this.#closed) return
    this.#isDirty = true
    this.#working ??= this.#work()
  }

  async #work(): Promise<void> {
    clearTimeout(this.#timer)
    // Yielding first batches the changes of the same tick.
    await Promise.resolve()
    while (this.#isDirty && !this.#closed) {
      this.#isDirty = false
      await this.#reconcile()
      this.#passes++
    }
    this.#working = undefined
    if (this.#closed) return
    this.#timer = setTimeout(() => this.#wake(), this.#checkMs)
    this.#timer.unref()
  }

  async #reconcile(): Promise<void> {
    // If the store has not changed since the last reconciliation, every difference is a repair.
    const settled = this.#applied >= this.#relevant
    const { revision } = this.#store
    try {
      const retained = this.#collector.retained(this.#store, this.#links)
      const planned = await this.#plan(retained)
      const adopting = this.#applied < 0 && !planned
      await this.#apply(settled || adopting, settled, retained)
      this.#problem = undefined
      this.#applied = Math.max(this.#applied, revision)
      this.#settleWaiters(this.#applied)
    } catch (error) {
      const problem = asGatewayError(error)
      if (this.#problem !== problem.message) console.error(`midonet: gateway: ${problem.message}`)
      this.#problem = problem.message
      this.#settleWaiters(revision, problem)
    }
  }

  /** Updates the uplinks in the store to match its networks. Returns whether anything had to change. */
  async #plan(retained: ReadonlySet<string>): Promise<boolean> {
    this.#conflicts = conflictingSubnets(this.#links, routableSubnets(this.#store, this.#host))
    const hostState = { retained, foreign: new Set(this.#conflicts.keys()) }
    if (!needsPlan(this.#store, this.#host, hostState)) return false
    // The links are created first, because the datapath attaches them as soon as it sees their bindings.
    for (const pair of missingUplinks(this.#store, this.#host)) ensurePair(this.#links, pair)
    const assigned = this.#links.addresses().map(({ cidr }) => cidr)
    const routed = this.#links.routes().map(({ dst }) => dst)
    // Only prefixes of /20 and longer count, so that a Zeroconf route to 169.254.0.0/16 does not exhaust the
    // pool.
    const taken = [...assigned, ...routed].filter((cidr) => /^169\.254\..*\/(2\d|3\d)$/.test(cidr))
    await this.#store.transact((draft) =>
      planUplinks(draft, this.#host, taken.map(toCidr), hostState),
    )
    return true
  }

  async #apply(
    repairing: boolean,
    checking: boolean,
    retained: ReadonlySet<string>,
  ): Promise<void> {
    const state = withRetained(desiredState(this.#store, this.#host), this.#state, retained)
    // After a restart, the previous port mappings are unknown.
    if (this.#applied >= 0)
      for (const port of changedUdpPorts(this.#state, state)) this.#remappedPorts.add(port)
    this.#state = state
    for (const what of ensureInterfaces(this.#links, this.#settings, state, retained)) {
      log('%s', what)
      if (repairing) this.#repaired(what)
    }
    // The rules of the previous agent are the only record of the retained uplinks, so they are left in place.
    if (state.uplinks.length === 0 && retained.size > 0) return
    const needed = state.uplinks.length > 0
    const hasIpv6 = state.uplinks.some(({ link6 }) => link6 !== undefined)
    const families: readonly Family[] = hasIpv6 ? [4, 6] : needed ? [4] : []
    const recordRepairs = (notes: readonly string[]) => {
      if (checking) for (const what of notes) this.#repaired(what)
    }
    recordRepairs(await this.#firewalls.inspect(families, checking))
    const { environment } = this.#firewalls
    this.#environment = environment
    // The fast path must know a published UDP port before the host forwards requests to it.
    await this.#fastPath?.follow(state, {
      run: this.#run,
      settings: this.#settings,
      environment,
    })
    // Containers on Docker's own bridges must not reach the tunnels either.
    const guardsTunnels = (state.tunnels?.length ?? 0) > 0 && environment.closed.length > 0
    await this.#nftables.apply(
      needed || guardsTunnels ? renderRuleset(state, environment) : undefined,
    )
    if (this.#remappedPorts.size > 0) this.#connections?.forget(protoUdp, this.#remappedPorts)
    this.#remappedPorts.clear()
    if (checking && (await this.#nftables.repair()))
      this.#repaired('nftables: table inet midonet restored')
    // The table is applied first, because it must filter the traffic that the other firewalls then let
    // through.
    recordRepairs(await this.#firewalls.open(families))
    if (checking) await this.#firewalls.evaluate(families, state)
  }

  #repaired(what: string): void {
    recordRepair(this.#repairs, limits.repairs, what)
  }

  /** Resolves or rejects the callers that wait for `revision` or an earlier revision. */
  #settleWaiters(revision: Revision, error?: GatewayError): void {
    for (const waiting of this.#waiting) {
      if (waiting.revision > revision) continue
      this.#waiting.delete(waiting)
      clearTimeout(waiting.timer)
      if (error === undefined) waiting.resolve()
      else waiting.reject(error)
    }
  }
}

/** Returns whether a route affects uplinks: a default route, or a route to a subnet behind a container. */
function affectsUplinks(route: Route | undefined): boolean {
  if (route === undefined) return false
  return route.dst.endsWith('/0') || (route.gateway !== undefined && !isUplinkRoute(route))
}
