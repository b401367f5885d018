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
import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { ApiError } from '../../api/error.ts'
import type { Link, Links } from '../../datapath/link.ts'
import type { Reader, Revision, Store } from '../../topology/store/store.ts'
import { bindPort } from '../../topology/tunnel.ts'
import { findObject } from './objects/cloud.ts'

const log = createDebug('midonet:neutron')

const limits = {
  /** How long to wait for a port, because Neutron's update may still be in transit. */
  portMs: 10_000,
  pollMs: 20,
  /** How long to poll for libvirt's device at that interval. The periodic scan finds an unexpected device. */
  tapMs: 60_000,
  scanMs: 1_000,
} as const

/** The dependencies of port binding on this host. */
export interface PluggingHost {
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
  readonly #host: PluggingHost
  /** The local interface of each standby port, and its frame count when standby began. */
  readonly #standby = new Map<string, { readonly name: string; readonly frames: number }>()
  /** The deadline for the expected TAP device of each port. */
  readonly #expected = new Map<string, number>()
  /** The interface indexes of the TAP devices in the last scan. */
  #seen = new Set<number>()
  #scanTimer: NodeJS.Timeout | undefined
  #isWatching = false

  /** Resumes the standby state of the previous agent. */
  constructor(host: PluggingHost) {
    this.#host = host
    if (host.store.list('neutron').length > 0) this.#scan()
  }

  /** Binds a port. It is idempotent. @throws ApiError code `NOT_FOUND`, LinkError, TopologyError, StoreError */
  async plug(port: string, name: string): Promise<void> {
    const { store, links } = this.#host
    if (name !== tapOf(port) && links.find(name) === undefined)
      throw new ApiError('NOT_FOUND', `this host has no interface ${name}; create it first`)
    const deadline = performance.now() + limits.portMs
    while (store.get('port', port) === undefined && performance.now() < deadline)
      await sleep(limits.pollMs)
    if (store.get('port', port) === undefined)
      throw new ApiError(
        'NOT_FOUND',
        `port ${port} does not exist; check in Neutron's log that it can reach an agent`,
      )
    const link = links.find(name)
    if (name === tapOf(port) && (link === undefined || isUnopened(link))) {
      links.remove(name)
      this.#expected.set(port, performance.now() + limits.tapMs)
    } else this.#fitMtu(port, name)
    if (this.#scanTimer === undefined) this.#scan()
    if (this.#runsElsewhere(port)) this.#standBy(port, name)
    else await this.#bind(port, name)
    void this.#watch()
  }

  /** Unbinds a port. Succeeds if the port was deleted or has moved to another host. @throws StoreError */
  async unplug(port: string): Promise<void> {
    const { store, hostId, forwarding } = this.#host
    this.#standby.delete(port)
    this.#expected.delete(port)
    const { revision } = await store.transact((draft) => {
      if (draft.get('binding', port)?.host === hostId) draft.delete('binding', port)
    })
    await forwarding.settled(revision)
  }

  close(): void {
    clearInterval(this.#scanTimer)
    this.#standby.clear()
    this.#expected.clear()
  }

  async #bind(id: string, name: string): Promise<void> {
    const { store, hostId: host, forwarding } = this.#host
    const { revision } = await store.transact((draft) =>
      bindPort(draft, { id, host, interface: name }),
    )
    this.#standby.delete(id)
    await forwarding.settled(revision)
  }

  #runsElsewhere(port: string): boolean {
    const { store, hostId } = this.#host
    const host = store.get('binding', port)?.host
    return host !== undefined && host !== hostId && isNamedByNeutron(store, port, host)
  }

  #standBy(port: string, name: string): void {
    this.#standby.set(port, { name, frames: this.#host.received().get(name) ?? 0 })
  }

  /** Applies the network's MTU to an interface. Nova and libvirt leave it at 1500. */
  #fitMtu(port: string, name: string): void {
    const { store, links } = this.#host
    const value = store.get('port', port)
    const mtu = value?.kind === 'bridge' ? store.get('bridge', value.bridge)?.mtu : undefined
    if (mtu !== undefined) links.setMtu(name, mtu)
  }

  /** Scans for new TAP devices, now and periodically. A soft reboot creates a device without a call from nova. */
  #scan(): void {
    this.#scanTimer ??= setInterval(() => this.#scan(), limits.scanMs).unref()
    try {
      const taps = this.#host.links.list().filter(({ kind }) => kind === 'tun')
      const fresh = new Set(
        taps.filter(({ index }) => !this.#seen.has(index)).map(({ name }) => name),
      )
      for (const { id } of fresh.size === 0 ? [] : this.#host.store.list('binding')) {
        if (!fresh.has(tapOf(id))) continue
        this.#fitMtu(id, tapOf(id))
        if (this.#runsElsewhere(id) && !this.#standby.has(id)) this.#standBy(id, tapOf(id))
      }
      this.#seen = new Set(taps.map(({ index }) => index))
    } catch (error) {
      log('cannot check TAP devices, retrying later: %s', error)
    }
    void this.#watch()
  }

  async #watch(): Promise<void> {
    if (this.#isWatching) return
    this.#isWatching = true
    while (this.#standby.size + this.#expected.size > 0) {
      const received = this.#host.received()
      for (const [port, untilMs] of this.#expected) {
        const hasAppeared = received.has(tapOf(port))
        if (hasAppeared || performance.now() > untilMs) this.#expected.delete(port)
        if (!hasAppeared) continue
        this.#scan()
        this.#host.forwarding.handleNewLink()
      }
      for (const port of [...this.#standby.keys()]) await this.#takeOver(port, received)
      await sleep(limits.pollMs, undefined, { ref: false })
    }
    this.#isWatching = false
  }

  /** Binds a standby port if the VM has arrived or the port was released. */
  async #takeOver(port: string, received: ReadonlyMap<string, number>): Promise<void> {
    const standby = this.#standby.get(port)
    if (standby === undefined) return
    const frames = received.get(standby.name) ?? (this.#expected.has(port) ? 0 : undefined)
    if (frames === undefined || this.#host.store.get('port', port) === undefined)
      this.#standby.delete(port)
    else if (frames !== standby.frames || !this.#runsElsewhere(port))
      await this.#bind(port, standby.name).catch((error) =>
        log('cannot bind port %s yet: %s', port, error),
      )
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
