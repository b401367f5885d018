/**
 * What `mm-ctl` asks for: a machine's interface on this host becomes its port, and stops being it.
 *
 * For a live migration nova plugs the target minutes before the machine runs there. While Neutron names
 * the host that has the port, the target therefore stands by. It takes the port with the first frame that
 * the machine sends (QEMU announces it at once), or when Neutron or the other host lets go.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import createDebug from 'debug'
import { DriverError } from '../../api/error.ts'
import type { Links } from '../../datapath/link.ts'
import type { Reader, Revision, Store } from '../../topology/store.ts'
import { bindPort } from '../../topology/tunnel.ts'
import { findObject } from './cloud.ts'

const log = createDebug('midonet:neutron')

const limits = {
  /** Neutron's word of a port may still be on its way. */
  portMs: 10_000,
  lookMs: 20,
} as const

/** This host. */
export interface PluggingHost {
  readonly store: Store
  readonly hostId: string
  readonly links: Pick<Links, 'find' | 'list' | 'setMtu'>
  /** Resolves when the datapath reflects a revision. */
  readonly settled: (revision: Revision) => Promise<void>
  /** Frames that each interface has received. */
  readonly received: () => ReadonlyMap<string, number>
}

/** The machines of one host. */
export class Plugging {
  readonly #host: PluggingHost
  /** By port: its interface here, and what that had received. */
  readonly #standby = new Map<string, { readonly name: string; readonly frames: number }>()
  #isWatching = false

  /** Stands by again where the agent before did; nova names interfaces after their ports. */
  constructor(host: PluggingHost) {
    this.#host = host
    const names = new Set(host.links.list().map(({ name }) => name))
    for (const { id } of host.store.list('binding')) {
      const name = `tap${id.slice(0, 11)}`
      if (names.has(name) && this.#runsElsewhere(id)) this.#standBy(id, name)
    }
  }

  /** The same again changes nothing. @throws DriverError code `NOT_FOUND`, TopologyError, StoreError */
  async plug(port: string, name: string): Promise<void> {
    const { store, links } = this.#host
    if (links.find(name) === undefined)
      throw new DriverError('NOT_FOUND', `this host has no interface ${name}; make it first`)
    const deadline = performance.now() + limits.portMs
    while (store.get('port', port) === undefined && performance.now() < deadline)
      await sleep(limits.lookMs)
    const value = store.get('port', port)
    if (value === undefined)
      throw new DriverError(
        'NOT_FOUND',
        `there is no port ${port}; see in Neutron's log whether it reaches an agent`,
      )
    // Nova leaves it at 1500.
    const mtu = value.kind === 'bridge' ? store.get('bridge', value.bridge)?.mtu : undefined
    if (mtu !== undefined) links.setMtu(name, mtu)
    if (this.#runsElsewhere(port)) this.#standBy(port, name)
    else await this.#bind(port, name)
  }

  /** A port that is gone, or is another host's by now, is no error. @throws StoreError */
  async unplug(port: string): Promise<void> {
    const { store, hostId, settled } = this.#host
    this.#standby.delete(port)
    const { revision } = await store.transact((draft) => {
      if (draft.get('binding', port)?.host === hostId) draft.delete('binding', port)
    })
    await settled(revision)
  }

  close(): void {
    this.#standby.clear()
  }

  async #bind(id: string, name: string): Promise<void> {
    const { store, hostId: host, settled } = this.#host
    const { revision } = await store.transact((draft) =>
      bindPort(draft, { id, host, interface: name }),
    )
    this.#standby.delete(id)
    await settled(revision)
  }

  #runsElsewhere(port: string): boolean {
    const { store, hostId } = this.#host
    const host = store.get('binding', port)?.host
    return host !== undefined && host !== hostId && isNamedByNeutron(store, port, host)
  }

  #standBy(port: string, name: string): void {
    this.#standby.set(port, { name, frames: this.#host.received().get(name) ?? 0 })
    if (!this.#isWatching) void this.#watch()
  }

  async #watch(): Promise<void> {
    this.#isWatching = true
    while (this.#standby.size > 0) {
      const received = this.#host.received()
      for (const [port, { name, frames }] of [...this.#standby]) {
        if (!received.has(name) || this.#host.store.get('port', port) === undefined)
          this.#standby.delete(port)
        else if (
          this.#standby.has(port) &&
          (received.get(name) !== frames || !this.#runsElsewhere(port))
        )
          await this.#bind(port, name).catch((error) =>
            log('port %s is not taken yet: %s', port, error),
          )
      }
      await sleep(limits.lookMs, undefined, { ref: false })
    }
    this.#isWatching = false
  }
}

/** Nova's name of a host may have the domain where the kernel's has not. */
function isNamedByNeutron(reader: Reader, port: string, host: string): boolean {
  const short = (name = '') => name.toLowerCase().split('.')[0]
  return (
    short(findObject(reader, 'ports', port)?.['binding:host_id']) ===
    short(reader.get('host', host)?.name)
  )
}
