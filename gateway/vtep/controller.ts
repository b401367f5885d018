/** This host's controller for one switch. It connects, synchronizes after each change, and reconnects. */

import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { errorMessage } from '../../text/error.ts'
import { formatProblem, type Problem } from '../../text/problem/index.ts'
import type { Vtep } from '../../topology/model.ts'
import { ovsdbPort, vtepName } from '../../topology/vtep.ts'
import { Session, type SessionSettings } from './session.ts'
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
export interface ControllerSettings extends Omit<SessionSettings, 'wake'> {
  readonly transport: Transport
}

/** Maintains the OVSDB session with one switch. */
export class Controller {
  /** The switch's configuration at the time that the controller started. */
  readonly vtep: Vtep
  /** Resolves when the controller has stopped. */
  readonly ended: Promise<void>
  readonly #settings: ControllerSettings
  readonly #stop = new AbortController()
  #session: Session | undefined
  #problem: Problem
  #failures = 0
  #wake: () => void = () => {}

  constructor(vtep: Vtep, settings: ControllerSettings) {
    this.vtep = vtep
    this.#settings = settings
    const name = vtepName(vtep)
    const manager = `${vtep.tls === true ? 'ssl' : 'tcp'}:HOST:${vtep.managementPort ?? ovsdbPort}`
    this.#problem =
      vtep.connect === 'from'
        ? { code: 'vtep-not-connected', vtep: name, address: vtep.managementIp, manager }
        : { code: 'vtep-connecting', vtep: name }
    this.ended = this.#run()
  }

  get isOwner(): boolean {
    return this.#session?.isOwner === true
  }

  /** The open session, if any. */
  get session(): Session | undefined {
    return this.#session?.ovsdb.isOpen === true ? this.#session : undefined
  }

  /** The reason why this host does not control the switch. */
  get problem(): Problem {
    return this.#problem
  }

  /** Requests a synchronization after a topology change. */
  wake(): void {
    this.#wake()
  }

  /** Closes the connection. The switch retains its tables. */
  stop(): void {
    this.#stop.abort()
    this.#session?.ovsdb.close()
  }

  async #run(): Promise<void> {
    const { signal } = this.#stop
    while (!signal.aborted && this.#settings.store.get('vtep', this.vtep.id) !== undefined) {
      try {
        await this.#connect()
      } catch (error) {
        const reason = printable(errorMessage(error))
        this.#problem = { code: 'vtep-connection-failed', vtep: vtepName(this.vtep), reason }
        log('%s', formatProblem(this.#problem))
      }
      await this.#pause(Math.min(limits.retryMaxMs, limits.retryMs * 2 ** this.#failures++))
    }
  }

  async #connect(): Promise<void> {
    const { store, transport } = this.#settings
    // A host whose topology may be stale leaves the switch to the other hosts.
    if (store.problem !== undefined) {
      this.#problem = { code: 'vtep-paused', vtep: vtepName(this.vtep) }
      return
    }
    const socket = await transport.open(this.vtep, this.#stop.signal)
    const session = new Session(socket, { ...this.#settings, wake: () => this.wake() })
    this.#session = session
    try {
      while (!this.#stop.signal.aborted && store.problem === undefined) {
        if (!session.ovsdb.isOpen) throw await session.ovsdb.ended
        const vtep = store.get('vtep', this.vtep.id)
        if (vtep === undefined) return await session.clear(this.vtep)
        await this.#sync(session, vtep)
      }
    } finally {
      session.ovsdb.close()
    }
  }

  /** Synchronizes once, and resolves when the next synchronization is due. */
  async #sync(session: Session, vtep: Vtep): Promise<void> {
    const woken = new Promise<void>((resolve) => {
      this.#wake = resolve
    })
    const startMs = performance.now()
    await session.sync(vtep)
    this.#failures = 0
    if (!session.isOwner) this.#problem = { code: 'vtep-locked', vtep: vtepName(vtep) }
    await this.#pause(
      Math.min(limits.pauseMaxMs, (performance.now() - startMs) * limits.pauseFactor),
    )
    const timer = setTimeout(this.#wake, limits.syncMs)
    await woken
    clearTimeout(timer)
  }

  /** Sleeps, but returns early if the controller is stopped. */
  #pause(ms: number): Promise<void> {
    return sleep(ms, undefined, { signal: this.#stop.signal }).catch(() => {})
  }
}
