/** This host's controller for one switch. It connects, synchronizes after each change, and reconnects. */

import type { Duplex } from 'node:stream'
import createDebug from 'debug'
import { formatProblem, type Problem } from '../problems/index.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import { Scope } from '../runtime/scope.ts'
import { StoreError } from '../topology/error.ts'
import type { Vtep } from '../topology/model.ts'
import { ovsdbPort, vtepName } from '../topology/vtep.ts'
import { errorMessage } from '../values/error.ts'
import { VtepError } from './error.ts'
import { VtepSession, type VtepSessionDependencies } from './session.ts'
import { printable } from './state.ts'
import type { Transport } from './transport.ts'

const log = createDebug('midonet:vtep')

const limits = {
  /** The delay before reconnecting. It doubles after each failure. */
  retryMs: 250,
  retryMaxMs: 4_000,
  /** The synchronization interval while nothing changes. It retries changes that the switch rejected. */
  syncMs: 10_000,
  /** The pause after a synchronization, as a multiple of its duration. The next value is the maximum pause. */
  pauseFactor: 4,
  pauseMaxMs: 500,
} as const

/** The dependencies of a controller. */
export interface VtepControllerDependencies extends Omit<VtepSessionDependencies, 'wake'> {
  readonly transport: Transport
}

/**
 * Maintains the OVSDB session with one switch. A failed connection is a state of the controller rather than a failed
 * pass, because it is a problem only while no other host controls the switch.
 */
export class VtepController {
  /** The switch's configuration at the time that the controller started. */
  readonly vtep: Vtep
  readonly #scope: Scope
  readonly #dependencies: VtepControllerDependencies
  readonly #loop: Loop
  #session: VtepSession | undefined
  #isConnecting = false
  #isDeleted = false
  #problem: Problem
  #failures = 0
  /** The end of the pause after a synchronization, a failure or a stall of etcd. */
  #resumeAtMs = 0

  constructor(parent: Scope, vtep: Vtep, dependencies: VtepControllerDependencies) {
    this.vtep = vtep
    this.#scope = new Scope(parent)
    this.#dependencies = dependencies
    const name = vtepName(vtep)
    const manager = `${vtep.tls === true ? 'ssl' : 'tcp'}:HOST:${vtep.managementPort ?? ovsdbPort}`
    this.#problem =
      vtep.connect === 'from'
        ? { code: 'vtep-not-connected', vtep: name, address: vtep.managementIp, manager }
        : { code: 'vtep-connecting', vtep: name }
    // Closing the connection ends a pass that waits for the switch.
    this.#scope.signal.addEventListener('abort', () => this.#session?.ovsdb.close())
    this.#loop = this.#scope.loop({
      name: 'vtep-controller',
      hasCooldown: false,
      pass: () => this.#pass(),
    })
  }

  get isOwner(): boolean {
    return this.#session?.isOwner === true
  }

  /** The open session, if any. */
  get session(): VtepSession | undefined {
    return this.#session?.ovsdb.isOpen === true ? this.#session : undefined
  }

  /** The reason why this host does not control the switch. */
  get problem(): Problem {
    return this.#problem
  }

  /** Requests a synchronization after a topology change. */
  wake(): void {
    this.#loop.within(0)
  }

  /** Starts no synchronization for at least this time. The switch retains its tables. */
  pause(durationMs: number): void {
    this.#resumeAtMs = Math.max(this.#resumeAtMs, this.#scope.clock.now() + durationMs)
  }

  /** Closes the connection. The switch retains its tables. */
  stop(): void {
    this.#scope.close().catch((error) => this.#scope.warn(errorMessage(error)))
  }

  /** Clears the tables of a deleted switch if this host is their owner, and then stops. */
  clear(): void {
    this.#isDeleted = true
    if (this.isOwner) this.wake()
    else this.stop()
  }

  /** Returns the delay until the next pass. */
  async #pass(): Promise<number> {
    const session = this.#session
    if (this.#isDeleted) return this.#clear()
    const pauseMs = this.#resumeAtMs - this.#scope.clock.now()
    if (pauseMs > 0) return pauseMs
    if (session === undefined) return this.#connect()
    // A host whose topology may be stale leaves the switch to the other hosts.
    if (this.#dependencies.store.problem !== undefined) return this.#disconnect()
    try {
      if (!session.ovsdb.isOpen) throw await session.ovsdb.ended
      await this.#sync(session)
      return limits.syncMs
    } catch (error) {
      if (!(error instanceof VtepError || error instanceof StoreError))
        this.#warn('synchronize', error)
      return this.#fail(error)
    }
  }

  /** Starts connecting. The pass does not wait, because a switch that connects by itself may take any time. */
  #connect(): number {
    const { store, transport } = this.#dependencies
    if (this.#isConnecting) return idle
    if (store.problem !== undefined) {
      this.#problem = { code: 'vtep-paused', vtep: vtepName(this.vtep) }
      return this.#disconnect()
    }
    this.#isConnecting = true
    void transport
      .open(this.vtep, this.#scope.signal)
      .then((socket) => this.#openSession(socket))
      .catch((error) => this.#fail(error))
      .then(() => {
        this.#isConnecting = false
        this.wake()
      })
    return idle
  }

  #openSession(socket: Duplex): void {
    if (this.#scope.signal.aborted) socket.destroy()
    else this.#session = new VtepSession(socket, { ...this.#dependencies, wake: () => this.wake() })
  }

  async #sync(session: VtepSession): Promise<void> {
    const { clock } = this.#scope
    const vtep = this.#dependencies.store.get('vtep', this.vtep.id)
    if (vtep === undefined) return
    const startMs = clock.now()
    await session.sync(vtep)
    this.#failures = 0
    if (!session.isOwner) this.#problem = { code: 'vtep-locked', vtep: vtepName(vtep) }
    this.pause(Math.min(limits.pauseMaxMs, (clock.now() - startMs) * limits.pauseFactor))
  }

  async #clear(): Promise<number> {
    // The switch is no longer in the store, so the status cannot show a problem for it.
    await this.session?.clear(this.vtep).catch((error) => this.#warn('clear', error))
    this.stop()
    return idle
  }

  #warn(verb: string, error: unknown): void {
    if (this.#scope.signal.aborted) return
    const reason = printable(errorMessage(error))
    this.#scope.warn(`cannot ${verb} the tables of switch ${vtepName(this.vtep)}: ${reason}`)
  }

  #fail(error: unknown): number {
    const reason = printable(errorMessage(error))
    this.#problem = { code: 'vtep-connection-failed', vtep: vtepName(this.vtep), reason }
    log('%s', formatProblem(this.#problem))
    return this.#disconnect()
  }

  /** Closes the connection, and returns the delay until the next one. */
  #disconnect(): number {
    const delayMs = Math.min(limits.retryMaxMs, limits.retryMs * 2 ** this.#failures++)
    this.#session?.ovsdb.close()
    this.#session = undefined
    this.pause(delayMs)
    return delayMs
  }
}
