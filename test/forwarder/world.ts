/** A test fixture: a forwarder on a memory datapath, with a simulated clock. */

import type { Datapath } from '../../datapath/datapath.ts'
import { Forwarder } from '../../forwarder/forwarder.ts'
import { noDevices } from '../../forwarder/tunnels.ts'
import { extractKey } from '../../packet/extract.ts'
import { createKey } from '../../packet/flow-key.ts'
import type { UnderlayAddress } from '../../packet/tunnel-source.ts'
import { stateKey } from '../../simulator/device/tunnel-key.ts'
import { type Kind, type ObjectOf, schemas } from '../../topology/model.ts'
import type { Change, ChangeBatch } from '../../topology/store/store.ts'
import {
  MemoryDatapath,
  type MemoryDatapathOptions,
  type Origin,
  type SentFrame,
} from '../datapath/memory-datapath.ts'

/** The id of the local host. */
export const host = 'host-1'

/** A topology object and its kind. */
export type Item = { [K in Kind]: { readonly kind: K; readonly value: ObjectOf<K> } }[Kind]

/** Returns an item that is validated against its schema, so that tests use only objects that a store would accept. */
export function put<K extends Kind>(kind: K, value: ObjectOf<K>): Item {
  // The schema of a kind returns an object of that kind, but the type system cannot express that.
  return { kind, value: schemas[kind].parse(value) } as Item
}

/** The objects of a topology and the batches that change them. */
export class Topology {
  readonly #objects = new Map<string, Item>()
  #revision = 0

  /** Puts all items in one batch. */
  put(...items: readonly Item[]): ChangeBatch {
    return this.#batch(items.map((item) => this.#putOne(item)))
  }

  remove(kind: Kind, id: string): ChangeBatch {
    const before = this.#objects.get(`${kind} ${id}`)
    this.#objects.delete(`${kind} ${id}`)
    if (before === undefined) return this.#batch([])
    return this.#batch([change(before, id, undefined, before.value)])
  }

  get<K extends Kind>(kind: K, id: string | undefined): ObjectOf<K> | undefined {
    // The key includes the kind, so the value has that kind.
    return this.#objects.get(`${kind} ${id}`)?.value as ObjectOf<K> | undefined
  }

  list<K extends Kind>(kind: K): ObjectOf<K>[] {
    const found = [...this.#objects.values()].filter((item) => item.kind === kind)
    return found.map(({ value }) => value as ObjectOf<K>)
  }

  /** Returns all objects as one batch, as a starting agent receives them. */
  snapshot(): ChangeBatch {
    return this.#batch(
      [...this.#objects.values()].map((item) => change(item, item.value.id, item.value, undefined)),
    )
  }

  #putOne(item: Item): Change {
    const key = `${item.kind} ${item.value.id}`
    const before = this.#objects.get(key)?.value
    this.#objects.set(key, item)
    return change(item, item.value.id, item.value, before)
  }

  #batch(changes: readonly Change[]): ChangeBatch {
    return { revision: ++this.#revision, changes }
  }
}

function change(
  { kind }: Item,
  id: string,
  value: Item['value'] | undefined,
  before: Item['value'] | undefined,
): Change {
  // All values under one key have the same kind.
  return { kind, id, value, before } as Change
}

/** A frame that left through an interface. A tunneled frame includes its tunnel header. */
export interface Sent extends Omit<SentFrame, 'port'> {
  readonly interface: string
}

/** The options of a `World`. */
export interface WorldOptions extends MemoryDatapathOptions {
  readonly flowLimit?: number
  readonly portConnectionLimit?: number
  /** Wraps the datapath that the forwarder uses. */
  readonly between?: (datapath: MemoryDatapath) => Datapath
}

/** One host with its topology, datapath, forwarder and clock. */
export class World {
  nowMs = 1_000_000
  readonly topology = new Topology()
  /** The path MTU to each remote underlay address. */
  readonly paths = new Map<UnderlayAddress, number>()
  readonly datapath: MemoryDatapath
  forwarder: Forwarder
  readonly #options: WorldOptions
  readonly #forwarded: Datapath
  #isDead = false
  readonly #names = new Map<number, string>()

  constructor(options: WorldOptions = {}) {
    this.datapath = new MemoryDatapath({ ...options, now: () => this.nowMs })
    this.#options = options
    this.#forwarded = options.between?.(this.datapath) ?? this.datapath
    this.forwarder = this.#start()
  }

  #start(): Forwarder {
    const { flowLimit, portConnectionLimit } = this.#options
    const limit = { portConnectionLimit, ...(flowLimit !== undefined && { flowLimit }) }
    const now = () => this.nowMs
    const tunnels = { ...noDevices, pathMtu: (to: UnderlayAddress) => this.paths.get(to) ?? 0 }
    return new Forwarder({ datapath: this.#forwarded, host, now, epoch: 1, tunnels, ...limit })
  }

  put(...items: readonly Item[]): void {
    const batch = this.topology.put(...items)
    if (!this.#isDead) this.forwarder.apply(batch)
  }

  remove(kind: Kind, id: string): void {
    const batch = this.topology.remove(kind, id)
    if (!this.#isDead) this.forwarder.apply(batch)
  }

  /**
   * Kills the agent, runs `meanwhile`, and starts a new agent on the same datapath. With `isRemembered`, the
   * old agent persists its connections first.
   */
  restart(meanwhile: () => void = () => undefined, isRemembered = false): void {
    const [thenMs, pages] = [this.nowMs, isRemembered ? [...this.forwarder.statePages()] : []]
    this.#isDead = true
    meanwhile()
    this.#isDead = false
    this.forwarder = this.#start()
    this.forwarder.apply(this.topology.snapshot())
    this.forwarder.adopt(isRemembered ? { pages, agoMs: this.nowMs - thenMs } : undefined)
  }

  /** Injects a frame on an interface and returns the frames that are sent as a result. */
  send(interfaceName: string, frame: Uint8Array, origin?: Origin): Sent[] {
    this.datapath.inject(interfaceName, frame, origin)
    while (this.forwarder.round(64) > 0);
    return this.takeSent()
  }

  /** Advances the clock in steps, like the worker's loop. */
  wait(ms: number, stepMs = 100): Sent[] {
    for (let left = ms; left > 0; left -= stepMs) {
      this.nowMs += Math.min(stepMs, left)
      this.forwarder.tick()
      this.forwarder.round(64)
    }
    return this.takeSent()
  }

  /** Returns the interface name of a current or removed vport. */
  nameOf(vport: number): string {
    for (const { number, name } of this.datapath.ports()) this.#names.set(number, name)
    return this.#names.get(vport) ?? `vport ${vport}`
  }

  /** Returns and clears the sent frames, excluding flow state messages. */
  takeSent(): Sent[] {
    return this.datapath.sent
      .splice(0)
      .filter(({ tunnel }) => tunnel?.id !== stateKey)
      .map(({ port, ...rest }) => ({ interface: this.nameOf(port), ...rest }))
  }
}

/** Returns the flow key of a frame. */
export function keyOf(frame: Uint8Array, inPort = 0): Uint32Array {
  const key = createKey()
  extractKey(frame, inPort, key)
  return key
}
