/** The controllers for the switches in this host's tunnel zones, and the status of all switches. */

import { formatProblem, type Problem } from '../problems/index.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Kind, Vtep } from '../topology/model.ts'
import { zoneMemberId } from '../topology/schema/host.ts'
import { leaseGraceMs, type Store } from '../topology/store/store.ts'
import { isVtepPortId, vtepName } from '../topology/vtep.ts'
import { contains } from '../values/lookup.ts'
import { VtepController, type VtepControllerDependencies } from './controller.ts'
import { withdrawMacs } from './local-macs.ts'
import { Transport, type VtepKeys } from './transport.ts'

const limits = {
  sweepMs: 1_000,
  /** How long a switch's learned MAC addresses are retained for its next owner. After that, frames are flooded. */
  failoverMs: 10_000,
} as const

/** The kinds of objects that determine the tables and the state of switches. */
const kindsRead: ReadonlySet<Kind> = new Set([
  ...(['vtep', 'vtepBinding', 'vtepPort', 'vtepState', 'bridge', 'port', 'binding'] as const),
  ...(['learnedMac', 'host', 'hostAlive', 'zoneMember'] as const),
])

/** A switch's entry in `midonet status`. */
export interface VtepStatus {
  readonly name: string
  /** The name of the controlling host, or undefined while no host is connected. */
  readonly controller: string | undefined
  readonly tunnelIp: string | undefined
  readonly bindings: number
  readonly localMacs: number
  readonly remoteMacs: number
  readonly problems: readonly string[]
}

/** Runs one controller for each switch in this host's tunnel zones. */
export class VtepControllers {
  readonly #dependencies: VtepControllerDependencies
  readonly #controllers = new Map<string, VtepController>()
  /** When this host last owned each switch, or first tried to own it. */
  readonly #ownedMs = new WeakMap<VtepController, number>()
  readonly #scope: Scope
  readonly #sweeps: Loop

  /** When the scope ends, the switches keep their tables and continue to forward. */
  constructor(scope: Scope, store: Store, host: string, keys?: VtepKeys) {
    this.#scope = scope
    const sessions = () =>
      new Map(
        [...this.#controllers].flatMap(([id, { session }]) =>
          session ? [[id, session] as const] : [],
        ),
      )
    this.#dependencies = { store, host, sessions, transport: new Transport(keys) }
    this.#sweeps = scope.loop({
      name: 'vtep-withdrawal',
      // A previous agent may have left state. The controllers get the time to take it over.
      firstMs: store.list('vtep').length === 0 ? 0 : limits.sweepMs,
      retry: { firstMs: limits.sweepMs, mostMs: limits.sweepMs },
      hasCooldown: false,
      pass: () => this.#sweep(),
    })
    scope.watch({
      name: 'vtep-switches',
      source: store,
      handle: ({ changes, isExpiryAfterStall }) => {
        // The proxy's host may be healthy, and its connections would not survive a move.
        if (isExpiryAfterStall)
          for (const controller of this.#controllers.values()) controller.pause(leaseGraceMs)
        if (changes.some(({ kind }) => kindsRead.has(kind))) this.#follow()
      },
      resync: () => this.#follow(),
    })
    scope.addProblems('vteps', () => store.list('vtep').flatMap((vtep) => this.#problemsOf(vtep)))
    this.#follow()
  }

  /** Returns the status of all switches, including those that other hosts control. */
  status(): readonly VtepStatus[] {
    const { store } = this.#dependencies
    return store.list('vtep').map((vtep) => {
      const state = store.get('vtepState', vtep.id)
      return {
        name: vtepName(vtep),
        controller: state && (store.get('host', state.host)?.name ?? state.host),
        tunnelIp: state?.tunnelIp,
        bindings: store.list('vtepBinding').filter((binding) => binding.vtep === vtep.id).length,
        localMacs: state?.localMacs ?? 0,
        remoteMacs: state?.remoteMacs ?? 0,
        problems: state?.problems ?? this.#problemsOf(vtep).map(formatProblem),
      }
    })
  }

  #problemsOf(vtep: Vtep): readonly Problem[] {
    const name = vtepName(vtep)
    const state = this.#dependencies.store.get('vtepState', vtep.id)
    if (state !== undefined)
      return state.problems.map((reason) => ({ code: 'vtep-degraded', vtep: name, reason }))
    return [this.#controllers.get(vtep.id)?.problem ?? { code: 'vtep-no-controller', vtep: name }]
  }

  #follow(): void {
    const { store, host } = this.#dependencies
    const isInLocalZone = ({ zone }: Vtep) =>
      store.get('zoneMember', zoneMemberId(zone, host)) !== undefined
    for (const [id, controller] of this.#controllers) {
      const vtep = store.get('vtep', id)
      controller.wake()
      if (
        vtep !== undefined &&
        isInLocalZone(vtep) &&
        connectionKey(vtep) === connectionKey(controller.vtep)
      )
        continue
      this.#controllers.delete(id)
      if (vtep === undefined) controller.clear()
      else controller.stop()
    }
    for (const vtep of store.list('vtep')) {
      if (this.#controllers.has(vtep.id) || !isInLocalZone(vtep)) continue
      this.#controllers.set(vtep.id, new VtepController(this.#scope, vtep, this.#dependencies))
      this.#sweeps.within(limits.sweepMs)
    }
  }

  /** Withdraws this host's state for the switches that it no longer owns. Returns the next delay. */
  async #sweep(): Promise<number> {
    const { store, host } = this.#dependencies
    const nowMs = this.#scope.clock.now()
    const retained = new Set<string>()
    const wasIdle = this.#controllers.size === 0
    const sessions = [...this.#dependencies.sessions().values()]
    const isServed = (id: string) => sessions.some((session) => session.serves(id))
    for (const [id, controller] of this.#controllers) {
      const ownedMs = isServed(id) ? nowMs : (this.#ownedMs.get(controller) ?? nowMs)
      this.#ownedMs.set(controller, ownedMs)
      if (nowMs - ownedMs < limits.failoverMs) retained.add(id)
    }
    for (const state of store.list('vtepState'))
      if (state.host === host && !isServed(state.id) && !this.#controllers.get(state.id)?.isOwner)
        await store.transact((draft) => {
          if (draft.get('vtepState', state.id)?.host === host) draft.delete('vtepState', state.id)
        })
    const isRetained = (port: string) => contains(retained, store.get('vtepPort', port)?.vtep)
    await withdrawMacs(store, host, ({ port }) => isVtepPortId(port) && !isRetained(port))
    return wasIdle && this.#controllers.size === 0 ? idle : limits.sweepMs
  }
}

/** Returns a key of the settings whose change requires a new connection. */
function connectionKey({ managementIp, managementPort, connect, tls }: Vtep): string {
  return [managementIp, managementPort, connect, tls].join()
}
