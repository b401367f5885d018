/**
 * The `mm-ctl` operations, which bind a VM's interface on this host to its port and unbind it.
 *
 * Nova creates a TAP device and then has libvirt create the same device, which libvirt 9 rejects. Nova's
 * device is therefore removed while no process has it open, and the binding waits for libvirt's device.
 *
 * For a live migration, nova plugs the target minutes before the VM runs there. The target stays on standby
 * while Neutron assigns the port to the source host. It takes the port at the VM's first frame (QEMU
 * announces the VM immediately), or when Neutron or the source host releases the port.
 */

import { ApiError } from '../api/error.ts'
import { findObject } from '../api/neutron-objects/cloud.ts'
import type { Link, Links } from '../datapath/link.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { until } from '../runtime/wait.ts'
import type { Reader, Revision, Store } from '../topology/store/store.ts'
import { bindPort } from '../topology/tunnel.ts'

const limits = {
  /** How long to wait for a port, because Neutron's update may still be in transit. */
  portMs: 10_000,
  pollMs: 20,
  /** How long to poll for libvirt's device at that interval. The periodic scan finds an unexpected device. */
  tapMs: 60_000,
  scanMs: 1_000,
} as const

/** The dependencies of port binding on this host. */
export interface PluggingDependencies {
  readonly store: Store
  readonly hostId: string
  readonly links: Pick<Links, 'find' | 'list' | 'remove' | 'setMtu'>
  readonly forwarding: {
    /** Resolves when the datapath has applied a revision. */
    settled(revision: Revision): Promise<void>
    handleNewLink(): void
  }
  /** Returns the number of frames that each interface has received. */
  readonly received: () => ReadonlyMap<string, number>
}

/** Binds and unbinds the VM ports of a host. */
export class Plugging {
  readonly #dependencies: PluggingDependencies
  /** The local interface of each standby port, and its frame count when standby began. */
  readonly #standby = new Map<string, { readonly name: string; readonly frames: number }>()
  /** The deadline for the expected TAP device of each port. */
  readonly #expected = new Map<string, number>()
  /** The interface indexes of the TAP devices in the last scan. */
  #seen = new Set<number>()
  readonly #scope: Scope
  readonly #scans: Loop
  readonly #polls: Loop
  /** Whether OpenStack uses this host. No scan runs before that. */
  #isUsed: boolean

  /** Resumes the standby state of the previous agent. */
  constructor(scope: Scope, dependencies: PluggingDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
    this.#isUsed = dependencies.store.list('neutron').length > 0
    this.#scans = scope.loop({
      name: 'openstack-taps',
      retry: { firstMs: limits.scanMs, mostMs: limits.scanMs },
      hasCooldown: false,
      pass: () => this.#scan(),
    })
    this.#polls = scope.loop({
      name: 'openstack-standby',
      firstMs: idle,
      retry: { firstMs: limits.pollMs, mostMs: limits.pollMs },
      hasCooldown: false,
      pass: () => this.#poll(),
    })
  }

  /** Binds a port. It is idempotent. @throws ApiError code `NOT_FOUND`, LinkError, TopologyError, StoreError */
  async plug(port: string, name: string): Promise<void> {
    const { store, links } = this.#dependencies
    if (name !== tapOf(port) && links.find(name) === undefined)
      throw new ApiError('NOT_FOUND', `this host has no interface ${name}; create it first`)
    const { clock, signal } = this.#scope
    const exists = () => store.get('port', port) !== undefined
    if (!(await until(store, exists, { withinMs: limits.portMs, signal, clock })))
      throw new ApiError(
        'NOT_FOUND',
        `port ${port} does not exist; check in Neutron's log that it can reach an agent`,
      )
    const link = links.find(name)
    if (name === tapOf(port) && (link === undefined || isUnopened(link))) {
      links.remove(name)
      this.#expected.set(port, clock.now() + limits.tapMs)
      this.#polls.within(0)
    } else this.#fitMtu(port, name)
    if (!this.#isUsed) {
      this.#isUsed = true
      await this.#scans.run()
    }
    if (this.#runsElsewhere(port)) this.#standBy(port, name)
    else await this.#bind(port, name)
  }

  /** Unbinds a port. Succeeds if the port was deleted or has moved to another host. @throws StoreError */
  async unplug(port: string): Promise<void> {
    const { store, hostId, forwarding } = this.#dependencies
    this.#standby.delete(port)
    this.#expected.delete(port)
    const { revision } = await store.transact((draft) => {
      if (draft.get('binding', port)?.host === hostId) draft.delete('binding', port)
    })
    await forwarding.settled(revision)
  }

  async #bind(id: string, name: string): Promise<void> {
    const { store, hostId: host, forwarding } = this.#dependencies
    const { revision } = await store.transact((draft) =>
      bindPort(draft, { id, host, interface: name }),
    )
    this.#standby.delete(id)
    await forwarding.settled(revision)
  }

  #runsElsewhere(port: string): boolean {
    const { store, hostId } = this.#dependencies
    const host = store.get('binding', port)?.host
    return host !== undefined && host !== hostId && isNamedByNeutron(store, port, host)
  }

  #standBy(port: string, name: string): void {
    this.#standby.set(port, { name, frames: this.#dependencies.received().get(name) ?? 0 })
    this.#polls.within(0)
  }

  /** Applies the network's MTU to an interface. Nova and libvirt leave it at 1500. */
  #fitMtu(port: string, name: string): void {
    const { store, links } = this.#dependencies
    const value = store.get('port', port)
    const mtu = value?.kind === 'bridge' ? store.get('bridge', value.bridge)?.mtu : undefined
    if (mtu !== undefined) links.setMtu(name, mtu)
  }

  /** Scans for new TAP devices, because a soft reboot creates one without a call from nova. Returns the next delay. */
  #scan(): number {
    if (!this.#isUsed) return idle
    const { store, links } = this.#dependencies
    const taps = links.list().filter(({ kind }) => kind === 'tun')
    const fresh = new Map(
      taps.filter(({ index }) => !this.#seen.has(index)).map(({ name, index }) => [name, index]),
    )
    const errors: unknown[] = []
    this.#seen = new Set(taps.map(({ index }) => index))
    for (const { id } of fresh.size === 0 ? [] : store.list('binding')) {
      const index = fresh.get(tapOf(id))
      if (index === undefined) continue
      try {
        if (this.#runsElsewhere(id) && !this.#standby.has(id)) this.#standBy(id, tapOf(id))
        this.#fitMtu(id, tapOf(id))
      } catch (error) {
        // The next scan tries this device again.
        this.#seen.delete(index)
        errors.push(error)
      }
    }
    if (errors.length > 0) throw errors[0]
    return limits.scanMs
  }

  /** Looks for the expected devices and for the first frames of standby ports. Returns the next delay. */
  async #poll(): Promise<number> {
    const isIdle = () => this.#standby.size + this.#expected.size === 0
    if (isIdle()) return idle
    const received = this.#dependencies.received()
    // A port whose standby begins during this pass has newer counters than `received`.
    const standby = [...this.#standby]
    const appeared = [...this.#expected.keys()].filter((port) => received.has(tapOf(port)))
    for (const [port, untilMs] of this.#expected)
      if (appeared.includes(port) || this.#scope.clock.now() > untilMs) this.#expected.delete(port)
    if (appeared.length > 0) {
      await this.#scans.run()
      this.#dependencies.forwarding.handleNewLink()
    }
    const outcomes = await Promise.allSettled(
      standby
        .filter(([port, state]) => this.#standby.get(port) === state)
        .map(([port]) => this.#takeOver(port, received)),
    )
    for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason
    return isIdle() ? idle : limits.pollMs
  }

  /** Binds a standby port if the VM has arrived or the port was released. */
  async #takeOver(port: string, received: ReadonlyMap<string, number>): Promise<void> {
    const standby = this.#standby.get(port)
    if (standby === undefined) return
    const frames = received.get(standby.name) ?? (this.#expected.has(port) ? 0 : undefined)
    if (frames === undefined || this.#dependencies.store.get('port', port) === undefined)
      this.#standby.delete(port)
    else if (frames !== standby.frames || !this.#runsElsewhere(port))
      await this.#bind(port, standby.name)
  }
}

/** Returns the name that nova gives a port's device. */
function tapOf(port: string): string {
  return `tap${port.slice(0, 11)}`
}

/** Returns whether no process has a TAP device open. Such a device is up but has no carrier (drivers/net/tun.c). */
function isUnopened({ kind, up, carrier }: Link): boolean {
  return kind === 'tun' && up && carrier === false
}

/**
 * Returns whether Neutron assigns a port to a host. Nova's host name may include a domain that the kernel's
 * lacks.
 */
function isNamedByNeutron(reader: Reader, port: string, host: string): boolean {
  const short = (name = '') => name.toLowerCase().split('.')[0]
  return (
    short(findObject(reader, 'ports', port)?.['binding:host_id']) ===
    short(reader.get('host', host)?.name)
  )
}
