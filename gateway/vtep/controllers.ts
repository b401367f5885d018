/** The controllers for the switches in this host's tunnel zones, and the status of all switches. */

import createDebug from 'debug'
import { errorMessage } from '../../text/error.ts'
import { formatProblem, type Problem } from '../../text/problem/index.ts'
import type { Kind, Vtep } from '../../topology/model.ts'
import { zoneMemberId } from '../../topology/schema/host.ts'
import type { Store } from '../../topology/store/store.ts'
import { isVtepPortId, vtepName } from '../../topology/vtep.ts'
import { Controller, type ControllerSettings } from './controller.ts'
import { withdrawMacs } from './local-macs.ts'
import { Transport, type VtepKeys } from './transport.ts'

const log = createDebug('midonet:vtep')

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
  readonly #settings: ControllerSettings
  readonly #controllers = new Map<string, Controller>()
  /** When this host last owned each switch, or first tried to own it. */
  readonly #ownedMs = new WeakMap<Controller, number>()
  readonly #stopWatching: () => void
  readonly #timer: NodeJS.Timeout
  #sweeping: Promise<void> | undefined
  /** Whether the store may contain switch state that this host wrote. */
  #mayHaveState = true

  constructor(store: Store, host: string, keys?: VtepKeys) {
    const sessions = () =>
      new Map(
        [...this.#controllers].flatMap(([id, { session }]) =>
          session ? [[id, session] as const] : [],
        ),
      )
    this.#settings = { store, host, sessions, transport: new Transport(keys) }
    this.#stopWatching = store.watch(({ changes }) => {
      if (changes.some(({ kind }) => kindsRead.has(kind))) this.#follow()
    })
    this.#timer = setInterval(() => {
      this.#sweeping ??= this.#sweep()
        .catch((error) => log('cannot withdraw learned state yet: %s', errorMessage(error)))
        .finally(() => {
          this.#sweeping = undefined
        })
    }, limits.sweepMs).unref()
    this.#follow()
  }

  /** Returns the status of all switches, including those that other hosts control. */
  status(): readonly VtepStatus[] {
    const { store } = this.#settings
    return store.list('vtep').map((vtep) => {
      const state = store.get('vtepState', vtep.id)
      return {
        name: vtepName(vtep),
        controller: state && (store.get('host', state.host)?.name ?? state.host),
        tunnelIp: state?.tunnelIp,
        bindings: store.list('vtepBinding').filter((one) => one.vtep === vtep.id).length,
        localMacs: state?.localMacs ?? 0,
        remoteMacs: state?.remoteMacs ?? 0,
        problems: state?.problems ?? this.#problemsOf(vtep).map(formatProblem),
      }
    })
  }

  /** The problems of all switches. */
  get problems(): readonly Problem[] {
    return this.#settings.store.list('vtep').flatMap((vtep) => this.#problemsOf(vtep))
  }

  #problemsOf(vtep: Vtep): readonly Problem[] {
    const name = vtepName(vtep)
    const state = this.#settings.store.get('vtepState', vtep.id)
    if (state !== undefined)
      return state.problems.map((reason) => ({ code: 'vtep-degraded', vtep: name, reason }))
    return [this.#controllers.get(vtep.id)?.problem ?? { code: 'vtep-no-controller', vtep: name }]
  }

  /** Stops all controllers. The switches keep their tables and continue to forward. */
  async close(): Promise<void> {
    this.#stopWatching()
    clearInterval(this.#timer)
    const all = [...this.#controllers.values()]
    for (const controller of all) controller.stop()
    await Promise.all([this.#sweeping, ...all.map(({ ended }) => ended)])
  }

  #follow(): void {
    const { store, host } = this.#settings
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
      // The owner of a deleted switch clears the switch's tables and then stops by itself.
      if (vtep !== undefined || !controller.isOwner) controller.stop()
    }
    for (const vtep of store.list('vtep')) {
      if (this.#controllers.has(vtep.id) || !isInLocalZone(vtep)) continue
      this.#controllers.set(vtep.id, new Controller(vtep, this.#settings))
      this.#mayHaveState = true
    }
  }

  /** Withdraws this host's state for the switches that it no longer owns. */
  async #sweep(): Promise<void> {
    if (!this.#mayHaveState) return
    const { store, host } = this.#settings
    const nowMs = performance.now()
    const retained = new Set<string>()
    const wasIdle = this.#controllers.size === 0
    const sessions = [...this.#settings.sessions().values()]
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
    const isRetained = (port: string) => retained.has(store.get('vtepPort', port)?.vtep ?? '')
    await withdrawMacs(store, host, ({ port }) => isVtepPortId(port) && !isRetained(port))
    this.#mayHaveState = !wasIdle || this.#controllers.size > 0
  }
}

/** Returns a key of the settings whose change requires a new connection. */
function connectionKey({ managementIp, managementPort, connect, tls }: Vtep): string {
  return [managementIp, managementPort, connect, tls].join()
}
