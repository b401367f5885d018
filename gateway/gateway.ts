/**
 * The gateway, which provides egress and published ports for virtual routers on this host.
 *
 *   router ─ port with NAT chains ═ mn… ════ mu… ═ host: one address per router, nftables
 *
 * The desired state comes from the store. This file schedules the work of reconciler.ts: a change of the store is
 * applied at once, a change by other software is repaired within seconds, and a full comparison runs once a minute.
 */

import { setImmediate } from 'node:timers/promises'
import type { Connections, HostEvent, Links, MonitoredLinks } from '../datapath/link.ts'
import type { Problem } from '../problems/index.ts'
import type { Loop } from '../runtime/loop.ts'
import { KeyedMutex } from '../runtime/mutex.ts'
import { Progress } from '../runtime/progress.ts'
import type { Scope } from '../runtime/scope.ts'
import { onEvent } from '../runtime/trigger.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { ProxyTarget } from '../topology/port-proxy.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { asGatewayError, GatewayError, stopped } from './error.ts'
import type { DesiredState, VipReservations } from './host/desired.ts'
import { type KernelSettings, kernelSettings, type Run, runCommand } from './host/exec.ts'
import { kernelRuleset, type MonitorRuleset } from './host/firewall-monitor.ts'
import { admitInFirewalld, closeFirewalld } from './host/firewalld.ts'
import { removeInterfaces } from './host/interface.ts'
import { closeForward } from './host/iptables.ts'
import type { HostEnvironment } from './host/nftables.ts'
import { proxyTarget } from './host/proxy-target.ts'
import { removeTable } from './host/table.ts'
import { GatewayReconciler } from './reconciler.ts'

/** The timeouts and limits of the gateway. */
export const limits = {
  /** The time after which a caller that waits for a change gets an error. */
  settledMs: 15_000,
  /** The interval for repairing the changes that the kernel has reported, and for retrying after a failure. */
  checkMs: 3_000,
  /** The interval of the full comparison, in checks. It leaves time to repair any fault within a minute. */
  checksPerComparison: 16,
  waiting: 4_096,
} as const

/** The dependencies of the gateway. */
export interface GatewayDependencies {
  readonly store: Store
  readonly links: MonitoredLinks
  readonly hostId: string
  /**
   * The kernel's conntrack table. Without it, a continuously sending UDP client stays with a port's previous
   * target.
   */
  readonly connections?: Connections | undefined
  /** Without it, every published port of a VIP is forwarded. */
  readonly vipPorts?: VipReservations | undefined
  /** The guard that holds back unusually large removals. */
  readonly deletionGuard: DeletionGuard
  /** Returns whether the forwarding worker is running. By default, it is. */
  readonly isForwarding?: () => boolean
  /** Overrides `limits.checkMs` in tests. */
  readonly checkMs?: number | undefined
  /** Overrides how commands are run in tests. */
  readonly run?: Run
  /** Overrides the kernel settings in tests. */
  readonly settings?: KernelSettings
  /** Overrides the events of nftables in tests. */
  readonly monitorRuleset?: MonitorRuleset
}

/** A running gateway. */
export interface Gateway {
  /** Resolves when the host reflects every change up to `revision`. @throws GatewayError */
  settled(revision: Revision): Promise<void>
  /** The number of completed checks of the host. */
  readonly passes: number
  /** Whether the last reconciliation has failed, so that the host's rules may be outdated. */
  readonly hasFailed: boolean
  /** Returns the target for a TCP connection that the socket of a published port has accepted. */
  proxyTarget(address: string, hostPort: number): ProxyTarget | undefined
  /** Adds or removes the rules of the DNS forwarder, with Docker's current bridges. A failure becomes a problem. */
  forwardDns(isOn: boolean): Promise<void>
  /** Returns the inputs of the host's current nftables rules. */
  ruleInputs(): { readonly state: DesiredState; readonly environment: HostEnvironment }
}

/**
 * Starts maintaining the uplinks of this host's routers. Returns immediately; `settled` waits for the result. When the
 * scope ends, links and rules stay in place and keep working.
 */
export function startGateway(scope: Scope, dependencies: GatewayDependencies): Gateway {
  return new HostGateway(scope, dependencies)
}

/**
 * Removes links, rules and the nftables table from the kernel; the store keeps its objects. Returns a sentence for
 * each change to the host that stays.
 */
export async function removeAll(
  dependencies: Pick<GatewayDependencies, 'run' | 'settings'> & { readonly links: Links },
): Promise<readonly string[]> {
  const run = dependencies.run ?? runCommand
  removeInterfaces(dependencies.links)
  const left = [...(await closeForward(run, dependencies.settings ?? kernelSettings))]
  try {
    await closeFirewalld(run)
    await admitInFirewalld(run, undefined)
  } catch (error) {
    left.push(`the uplinks may stay in a firewalld zone: ${asGatewayError(error).message}`)
  }
  await removeTable(run)
  return left
}

/** Two loops share the reconciler. A check releases it after each step, so that a change never waits long. */
class HostGateway implements Gateway {
  readonly #scope: Scope
  readonly #store: Store
  readonly #reconciler: GatewayReconciler
  readonly #mutex = new KeyedMutex()
  readonly #progress: Progress
  readonly #changes: Loop
  readonly #checks: Loop
  readonly #checkMs: number
  /** The time from which a check is a full comparison. */
  #compareAtMs: number
  /** The last failure of either loop, until a reconciliation succeeds. */
  #failure: GatewayError | undefined

  constructor(scope: Scope, dependencies: GatewayDependencies) {
    const { store, links, checkMs = limits.checkMs } = dependencies
    const reconciler = scope.own(openReconciler(scope, dependencies))
    this.#scope = scope
    this.#store = store
    this.#reconciler = reconciler
    this.#checkMs = checkMs
    this.#compareAtMs = scope.clock.now() + checkMs * limits.checksPerComparison
    this.#progress = new Progress({
      clock: scope.clock,
      withinMs: limits.settledMs,
      timeoutError: () => timedOut(this.#failure?.message ?? 'it is busy'),
    })
    scope.onClose(() => this.#progress.close(stopped()))
    const retry = { firstMs: checkMs, mostMs: checkMs }
    const common = { retry, hasCooldown: false, problem: failureProblem }
    this.#changes = scope.loop({
      ...common,
      name: 'gateway-changes',
      triggers: [onEvent(store, (batch) => this.#record(() => reconciler.onChange(batch)))],
      pass: () => this.#applyChanges(),
    })
    this.#checks = scope.loop({
      ...common,
      name: 'gateway-checks',
      triggers: [onEvent(links, (events) => this.#record(() => this.#onEvents(events)))],
      firstMs: checkMs,
      everyMs: checkMs,
      pass: () => this.#check(),
    })
    scope.addProblems('gateway', () => reconciler.problems)
    scope.onCheck(() => {
      // The kernel reports changes of rules, but not all remedies, such as the installation of a program.
      if (reconciler.problems.length > 0) reconciler.distrustFirewalls()
      this.#compareAtMs = scope.clock.now()
      return this.#checks.run()
    })
  }

  get passes(): number {
    return this.#checks.passes
  }

  get hasFailed(): boolean {
    return this.#failure !== undefined
  }

  settled(revision: Revision): Promise<void> {
    const isStopped = this.#scope.signal.aborted
    // The store is no longer watched after the stop.
    const needed = isStopped ? revision : Math.min(revision, this.#reconciler.relevant)
    if (this.#reconciler.applied >= needed) return Promise.resolve()
    if (isStopped) return Promise.reject(stopped())
    if (this.#progress.size >= limits.waiting)
      return Promise.reject(
        new GatewayError('TIMEOUT', 'too many changes are waiting for the gateway; try again'),
      )
    // The change is being applied already, unless the last attempt has failed.
    if (this.#failure !== undefined) this.#changes.within(0)
    return this.#progress.wait(needed)
  }

  proxyTarget(address: string, hostPort: number) {
    return proxyTarget(this.#store, this.#reconciler.state, address, hostPort)
  }

  forwardDns(isOn: boolean): Promise<void> {
    this.#reconciler.setForwardsDns(isOn)
    this.#reconciler.distrustFirewalls()
    return this.#checks.run()
  }

  ruleInputs() {
    const { state, environment } = this.#reconciler
    return { state, environment }
  }

  /** Runs the handler of a commit or of events. If it throws, the pass that follows reconciles everything. */
  #record(handle: () => boolean): boolean {
    try {
      return handle()
    } catch (error) {
      this.#reconciler.distrustAll()
      throw error
    }
  }

  /** Events schedule no pass. The next periodic check repairs what they report. */
  #onEvents(events: readonly HostEvent[]): false {
    for (const event of events) this.#reconciler.onEvent(event)
    return false
  }

  async #applyChanges(): Promise<void> {
    const reconciler = this.#reconciler
    await this.#attempt(async () => {
      // An earlier reconciliation covers the changes that arrived while it planned, including its own.
      if (reconciler.applied < reconciler.relevant) await reconciler.applyChanges()
    })
  }

  async #check(): Promise<void> {
    const nowMs = this.#scope.clock.now()
    const isFull = nowMs >= this.#compareAtMs
    if (isFull) this.#compareAtMs = nowMs + this.#checkMs * limits.checksPerComparison
    const steps = this.#reconciler.check(isFull)
    while ((await this.#attempt(() => steps.next()))?.done === false) await setImmediate()
  }

  /** Runs work of the reconciler, and passes its outcome to the waiting callers. Does nothing after the stop. */
  #attempt<Result>(work: () => Promise<Result>): Promise<Result | undefined> {
    return this.#mutex.take('host', async () => {
      if (this.#scope.signal.aborted) return undefined
      const { relevant } = this.#reconciler
      try {
        const result = await work()
        if (!this.#reconciler.hasFailed) this.#failure = undefined
        this.#progress.reach(this.#reconciler.applied)
        return result
      } catch (error) {
        this.#failure = asGatewayError(error)
        this.#progress.fail(relevant, this.#failure)
        throw this.#failure
      }
    })
  }
}

function openReconciler(scope: Scope, dependencies: GatewayDependencies): GatewayReconciler {
  return new GatewayReconciler({
    ...dependencies,
    isForwarding: dependencies.isForwarding ?? (() => true),
    run: dependencies.run ?? runCommand,
    settings: dependencies.settings ?? kernelSettings,
    monitorRuleset: dependencies.monitorRuleset ?? kernelRuleset,
    recordRepair: (what) => scope.health.recordRepair(what),
  })
}

function failureProblem(_reason: string, error: unknown): Problem {
  return { code: 'gateway-failed', reason: asGatewayError(error).message }
}

function timedOut(reason: string): GatewayError {
  return new GatewayError('TIMEOUT', `the gateway did not apply the change in time: ${reason}`)
}
