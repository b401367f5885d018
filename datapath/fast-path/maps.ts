/** The agent's access to the maps of the experimental fast path: it writes plans and reads connections. */
import type { Cidr } from '../../packet/address.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { cachedByIdentity } from '../../text/cache.ts'
import { type BpfMap, createMap, describeProgram, openMap } from '../ebpf/bpf.ts'
import type { FastConnection, FastPlan, FastRoute, SocketAddress } from '../fast-path.ts'
import type { Arena } from '../linux/syscall.ts'
import {
  connection,
  control,
  kinds,
  type MapName,
  route,
  type Side,
  shapes,
  sides,
  target,
  tcp,
  tickBits,
  tuple,
} from './layout.ts'

/** A key and a value in hexadecimal. */
type Entry = readonly [key: string, value: string]

const msPerTick = 2 ** tickBits / 1e6

/** One set of maps, either created or adopted by `of`. */
export class FastMaps {
  readonly byName: Readonly<Record<MapName, BpfMap>>
  readonly #control: Arena
  readonly #slots: Arena
  /** The plan that was written last. */
  #plan: FastPlan | undefined
  readonly #ways: MapContents
  readonly #published: MapContents
  #tunnelPorts = ''

  /** @throws DatapathError */
  constructor(make: (name: MapName) => BpfMap = (name) => createMap(shapes[name])) {
    this.byName = {
      control: make('control'),
      slots: make('slots'),
      tuples: make('tuples'),
      left: make('left'),
      fragments: make('fragments'),
      ways: make('ways'),
      published: make('published'),
    }
    this.#control = this.byName.control.share()
    this.#slots = this.byName.slots.share()
    this.#ways = new MapContents(this.byName.ways)
    this.#published = new MapContents(this.byName.published)
  }

  /** Adopts the maps of a program. Returns undefined unless all of them are compatible. */
  static of(programId: number): FastMaps | undefined {
    const wanted = Object.values(shapes)
    const ids = describeProgram(programId)?.mapIds ?? []
    const maps = ids.flatMap((id) => openMap(id, wanted) ?? [])
    const find = (name: MapName) => maps.find(({ shape }) => shape.name === name)
    if (maps.length === wanted.length)
      return new FastMaps((name) => find(name) ?? createMap(shapes[name]))
    for (const map of maps) map.close()
    return undefined
  }

  /** Writes a plan to the maps. @throws DatapathError */
  write(plan: FastPlan): void {
    if (plan === this.#plan) return
    this.#plan = undefined
    this.#ways.replace(plan.routes.map(wayEntry))
    this.#published.replace([
      ...plan.published.map(publishedEntry),
      ...plan.udpTargets.map(udpTargetEntry),
      ...plan.tunnelPorts.map(tunnelEntry),
    ])
    if (plan.tunnelPorts.join() !== this.#tunnelPorts) this.#forgetOnPorts(plan.tunnelPorts)
    this.#tunnelPorts = plan.tunnelPorts.join()
    this.#plan = plan
  }

  /** Ends the containers' UDP connections on ports that tunnels now use. */
  #forgetOnPorts(ports: readonly number[]): void {
    const { view } = this.#slots
    for (let at = 0; at < shapes.slots.count * connection.size; at += connection.size) {
      if (view.getUint8(at + connection.inside + tuple.protocol) !== protoUdp) continue
      const { kind, outside, far } = readConnection(view, at, 0)
      if (kind === 'out' && (ports.includes(outside.port) || ports.includes(far.port)))
        view.setUint32(at + connection.expiresAt, 0, true)
    }
  }

  /** Accepts new connections for this many seconds from now. */
  openFor(seconds: number): void {
    this.#control.view.setUint32(control.openUntil, seconds === 0 ? 0 : now() + seconds, true)
  }

  /** Returns the number of open connections. */
  count(): number {
    const [{ view, bytes }, time] = [this.#slots, now()]
    let count = 0
    for (let at = 0; at < shapes.slots.count * connection.size; at += connection.size)
      if (
        view.getUint32(at + connection.expiresAt, true) > time &&
        !bytes[at + connection.isClosed]
      )
        count++
    return count
  }

  *connections(): Iterable<FastConnection> {
    const [{ view }, time] = [this.#slots, now()]
    for (let at = 0; at < shapes.slots.count * connection.size; at += connection.size) {
      const left = view.getUint32(at + connection.expiresAt, true) - time
      if (left > 0) yield readConnection(view, at, left * msPerTick)
    }
  }

  /** Discards all connections. The maps are kept for reuse, because shared memory is never unmapped. */
  forgetConnections(): void {
    for (let at = 0; at < shapes.slots.count * connection.size; at += connection.size)
      this.#slots.view.setUint32(at + connection.expiresAt, 0, true)
  }
}

/** Returns the time in ticks. Node reads the same clock as the programs. */
function now(): number {
  return Number(process.hrtime.bigint() >> BigInt(tickBits))
}

/** A map, with a copy of its contents. */
class MapContents {
  readonly #map: BpfMap
  /** Undefined before the first write and after a failed one. */
  #written: ReadonlyMap<string, string> | undefined

  constructor(map: BpfMap) {
    this.#map = map
  }

  /** Replaces the contents by writing only the differences. Unchanged entries are present throughout. */
  replace(entries: readonly Entry[]): void {
    const [map, wanted] = [this.#map, new Map(entries)]
    const written =
      this.#written ??
      new Map(Array.from(map.keys(), (key) => [Buffer.from(key.buffer).toString('hex'), '']))
    const select = (text: string) => {
      const key = Buffer.from(text, 'hex')
      for (let at = 0; at < key.length; at += 4) map.keyWords[at / 4] = key.readUInt32LE(at)
    }
    this.#written = undefined
    for (const [key, value] of wanted) {
      if (written.get(key) === value) continue
      select(key)
      for (const [at, byte] of Buffer.from(value, 'hex').entries()) map.valueView.setUint8(at, byte)
      map.update()
    }
    for (const key of written.keys()) {
      if (wanted.has(key)) continue
      select(key)
      map.remove()
    }
    this.#written = wanted
  }
}

function entryOf(key: Buffer, value: Buffer): Entry {
  return [key.toString('hex'), value.toString('hex')]
}

/** struct bpf_lpm_trie_key, linux/bpf.h. */
function prefixKey({ address, prefixLength }: Cidr): Buffer {
  const key = Buffer.alloc(shapes.ways.keySize)
  key.writeUInt32LE(prefixLength, 0)
  key.writeUInt32BE(address, 4)
  return key
}

const wayEntry = cachedByIdentity((one: FastRoute): Entry => {
  const value = Buffer.alloc(route.size)
  if (one.kind !== 'host') {
    value.writeUInt32LE(one.link, route.link)
    value.writeUInt32LE(one.mtu, route.mtu)
  }
  if (one.kind === 'device') {
    value.writeUInt32BE(one.source, route.source)
    value.writeUInt8(one.isHairpin ? 1 : 0, route.isHairpin)
  }
  if (one.kind === 'uplink') {
    value.writeUInt8(1, route.isUplink)
    value.writeUIntBE(one.routerMac, route.macs, 6)
    value.writeUIntBE(one.hostMac, route.macs + 6, 6)
  }
  return entryOf(prefixKey(one.dst), value)
})

const publishedEntry = cachedByIdentity(({ at, to }: FastPlan['published'][number]) =>
  targetEntry(at, protoTcp, 'outside', to),
)

const udpTargetEntry = cachedByIdentity((one: SocketAddress) =>
  targetEntry(one, protoUdp, 'inside', one),
)

function targetEntry(at: SocketAddress, protocol: number, side: Side, to: SocketAddress): Entry {
  const [key, value] = [Buffer.alloc(tuple.size), Buffer.alloc(target.size)]
  key.writeUInt32BE(at.address, tuple.local)
  key.writeUInt16BE(at.port, tuple.localPort)
  key.set([protocol, sides[side]], tuple.protocol)
  value.writeUInt32BE(to.address, target.address)
  value.writeUInt16BE(to.port, target.port)
  return entryOf(key, value)
}

function tunnelEntry(port: number): Entry {
  const key = Buffer.alloc(tuple.size)
  key.writeUInt16BE(port, tuple.remotePort)
  key.writeUInt8(protoUdp, tuple.protocol)
  return entryOf(key, Buffer.alloc(target.size))
}

function readConnection(view: DataView, at: number, leftMs: number): FastConnection {
  const end = (side: Side, address: number, port: number): SocketAddress => ({
    address: view.getUint32(at + connection[side] + address),
    port: view.getUint16(at + connection[side] + port),
  })
  const byte = (offset: number) => view.getUint8(at + offset)
  const protocol = byte(connection.inside + tuple.protocol)
  const both = byte(connection.flagsSent.inside) & byte(connection.flagsSent.outside)
  const isAcknowledged = (both & tcp.ack) !== 0
  return {
    kind: kinds[byte(connection.kind)] ?? 'out',
    protocol,
    inside: end('inside', tuple.local, tuple.localPort),
    outside: end('outside', tuple.local, tuple.localPort),
    far: end('inside', tuple.remote, tuple.remotePort),
    state: byte(connection.isClosed) !== 0 ? 'closing' : isAcknowledged ? 'established' : 'new',
    leftMs,
  }
}
