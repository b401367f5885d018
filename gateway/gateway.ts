/**
 * The gateway, which provides egress and published ports for virtual routers on this host.
 *
 *   router ─ port with NAT chains ═ mn… ════ mu… ═ host: one address per router, nftables
 *
 * The desired state comes from the store. This file schedules the work of reconciler.ts: a change of the store is
 * applied at once, a change by other software is repaired within seconds, and a full comparison runs once a minute.
 */

import { setImmediate } from 'node:timers/promises'
import type { Connections, Links, MonitoredLinks } from '../datapath/link.ts'
import type { Problem } from '../text/problem/index.ts'
import type { Repair } from '../text/repair.ts'
import { DeletionGuard } from '../topology/deletion-guard.ts'
import type { Revision, Store } from '../topology/store/store.ts'
import { asGatewayError, GatewayError, stopped } from './error.ts'
import type { DesiredState } from './host/desired.ts'
import { kernelSettings, type Run, runCommand, type Settings } from './host/exec.ts'
import { kernelRuleset, type MonitorRuleset } from './host/firewall-monitor.ts'
import { closeFirewalld } from './host/firewalld.ts'
import { removeInterfaces } from './host/interface.ts'
import { closeForward } from './host/iptables.ts'
import type { HostEnvironment } from './host/nftables.ts'
import { type ProxyTarget, proxyTarget } from './host/proxy-target.ts'
import { removeTable } from './host/table.ts'
import { Reconciler } from './reconciler.ts'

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

/** The settings and dependencies of the gateway. */
export interface GatewaySettings {
  readonly store: Store
  readonly links: MonitoredLinks
  readonly hostId: string
  /**
   * The kernel's conntrack table. Without it, a continuously sending UDP client stays with a port's previous
   * target.
   */
  readonly connections?: Connections
  /** The guard that holds back unusually large removals. */
  readonly held?: DeletionGuard
  /** Overrides `limits.checkMs` in tests. */
  readonly checkMs?: number | undefined
  /** Overrides how commands are run in tests. */
  readonly run?: Run
  /** Overrides the kernel settings in tests. */
  readonly settings?: Settings
  /** Overrides the events of nftables in tests. */
  readonly monitorRuleset?: MonitorRuleset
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
  /** The number of completed checks of the host. */
  readonly passes: number
  /** Returns the target for a TCP connection that the socket of a published port has accepted. */
  proxyTarget(address: string, hostPort: number): ProxyTarget | undefined
  status(): GatewayStatus
  /** Returns the inputs of the host's current nftables rules. */
  ruleInputs(): { readonly state: DesiredState; readonly environment: HostEnvironment }
  /** Stops watching and repairing. Links and rules stay in place and keep working. */
  close(): Promise<void>
}

/** Starts maintaining the uplinks of this host's routers. Returns immediately; `settled` waits for the result. */
export function startGateway(settings: GatewaySettings): Gateway {
  return new HostGateway(settings)
}

/**
 * Removes links, rules and the nftables table from the kernel; the store keeps its objects. Returns a sentence for
 * each change to the host that stays.
 */
export async function removeAll(
  settings: Pick<GatewaySettings, 'run' | 'settings'> & { readonly links: Links },
): Promise<readonly string[]> {
  const run = settings.run ?? runCommand
  removeInterfaces(settings.links)
  const left = await closeForward(run, settings.settings ?? kernelSettings)
  await closeFirewalld(run)
  await removeTable(run)
  return left
}

interface Waiter {
  readonly revision: Revision
  readonly resolve: () => void
  readonly reject: (error: GatewayError) => void
  readonly timer: NodeJS.Timeout
}

/** A check or full comparison, and the callers that wait for its end. */
interface Check {
  isFull: boolean
  readonly callers: (() => void)[]
}

class HostGateway implements Gateway {
  readonly #reconciler: Reconciler
  readonly #store: Store
  readonly #stopWatches: readonly (() => void)[]
  readonly #waiting = new Set<Waiter>()
  readonly #checkMs: number
  #problem: string | undefined
  /** Whether the store has changes that no attempt has been made to apply. */
  #hasChanges = true
  #due: Check | undefined
  #running: (Check & { readonly steps: AsyncIterator<void> }) | undefined
  #working: Promise<void> | undefined
  #timer: NodeJS.Timeout | undefined
  #comparedAtMs = performance.now()
  #passes = 0
  #closed = false

  constructor(settings: GatewaySettings) {
    const reconciler = new Reconciler({
      ...settings,
      held: settings.held ?? new DeletionGuard(),
      run: settings.run ?? runCommand,
      settings: settings.settings ?? kernelSettings,
      monitorRuleset: settings.monitorRuleset ?? kernelRuleset,
    })
    this.#reconciler = reconciler
    this.#store = settings.store
    this.#checkMs = settings.checkMs ?? limits.checkMs
    this.#stopWatches = [
      settings.store.watch((batch) => {
        if (!reconciler.onChange(batch)) return
        this.#hasChanges = true
        this.#wake()
      }),
      settings.links.watch((events) => {
        for (const event of events) reconciler.onEvent(event)
      }),
    ]
    this.#scheduleCheck()
    this.#wake()
  }

  get repairs(): readonly Repair[] {
    return this.#reconciler.repairs
  }

  get passes(): number {
    return this.#passes
  }

  settled(revision: Revision): Promise<void> {
    // The store is no longer watched after close.
    const needed = this.#closed ? revision : Math.min(revision, this.#reconciler.relevant)
    if (this.#reconciler.applied >= needed) return Promise.resolve()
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
      // The change is being applied already, unless the last attempt has failed.
      if (this.#problem === undefined) return
      this.#hasChanges = true
      this.#wake()
    })
  }

  check(): Promise<void> {
    if (this.#closed) return Promise.resolve()
    this.#reconciler.distrustFirewalls()
    return new Promise((resolve) => this.#requestCheck(true).callers.push(resolve))
  }

  proxyTarget(address: string, hostPort: number) {
    return proxyTarget(this.#store, this.#reconciler.state, address, hostPort)
  }

  ruleInputs() {
    const { state, environment } = this.#reconciler
    return { state, environment }
  }

  status(): GatewayStatus {
    const { state, problems } = this.#reconciler
    return {
      uplinks: state.uplinks.map((uplink) => ({
        router: uplink.router,
        interface: uplink.interface,
        hostAddress: uplink.hostAddress,
        subnets: uplink.subnets.map(({ subnet }) => subnet),
      })),
      publications: state.portMappings.length,
      problems: [
        ...(this.#problem === undefined
          ? []
          : [{ code: 'gateway-failed', reason: this.#problem } as const]),
        ...problems,
      ],
    }
  }

  async close(): Promise<void> {
    const wasClosed = this.#closed
    this.#closed = true
    for (const stop of this.#stopWatches) stop()
    clearTimeout(this.#timer)
    await this.#working
    if (!wasClosed) this.#reconciler.close()
    this.#settleWaiters(Number.POSITIVE_INFINITY, stopped())
    for (const check of [this.#running, this.#due]) for (const done of check?.callers ?? []) done()
  }

  #scheduleCheck(): void {
    clearTimeout(this.#timer)
    if (this.#closed) return
    const intervalMs = this.#checkMs * limits.checksPerComparison
    const request = () => this.#requestCheck(performance.now() - this.#comparedAtMs >= intervalMs)
    this.#timer = setTimeout(request, this.#checkMs).unref()
  }

  /** Requests that arrive before a check has begun share it. */
  #requestCheck(isFull: boolean): Check {
    this.#due ??= { isFull, callers: [] }
    this.#due.isFull ||= isFull
    this.#wake()
    return this.#due
  }

  #wake(): void {
    if (!this.#closed) this.#working ??= this.#work()
  }

  /** Alternates between the store's changes and the steps of a check, so that neither waits long for the other. */
  async #work(): Promise<void> {
    // Yielding first batches the changes of the same tick.
    await Promise.resolve()
    while (!this.#closed && (this.#hasChanges || (this.#running ?? this.#due) !== undefined)) {
      if (this.#hasChanges) await this.#applyChanges()
      if (!this.#closed && (this.#running ?? this.#due) !== undefined) await this.#continueCheck()
    }
    this.#working = undefined
  }

  async #applyChanges(): Promise<void> {
    const reconciler = this.#reconciler
    this.#hasChanges = false
    // An earlier reconciliation covers the changes that arrived while it planned, including its own.
    if (reconciler.applied < reconciler.relevant)
      await this.#attempt(() => reconciler.applyChanges())
  }

  async #continueCheck(): Promise<void> {
    const check = this.#running ?? this.#beginCheck()
    let isDone = true
    await this.#attempt(async () => {
      isDone = (await check.steps.next()).done === true
    })
    if (!isDone) return await setImmediate()
    this.#running = undefined
    this.#passes++
    for (const done of check.callers) done()
    this.#scheduleCheck()
  }

  #beginCheck() {
    const { isFull = false, callers = [] } = this.#due ?? {}
    if (isFull) this.#comparedAtMs = performance.now()
    this.#due = undefined
    this.#running = { isFull, callers, steps: this.#reconciler.check(isFull) }
    return this.#running
  }

  /** Runs work of the reconciler, and passes its outcome to the waiting callers. */
  async #attempt(work: () => Promise<void>): Promise<void> {
    const { relevant } = this.#reconciler
    try {
      await work()
      if (!this.#reconciler.hasFailed) this.#problem = undefined
      this.#settleWaiters(this.#reconciler.applied)
    } catch (error) {
      const problem = asGatewayError(error)
      if (this.#problem !== problem.message) console.error(`midonet: gateway: ${problem.message}`)
      this.#problem = problem.message
      this.#settleWaiters(relevant, problem)
    }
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
