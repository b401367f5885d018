/** Synchronous requests to the Open vSwitch kernel module about a datapath and its vports. */
import { DatapathError } from '../datapath.ts'
import { findFamily, findOptionalFamily, genericProtocol } from '../linux/generic-netlink.ts'
import {
  type Attribute,
  decodeAttributes,
  findAttribute,
  NetlinkError,
  type NetlinkMessage,
  NetlinkSocket,
  PayloadWriter,
  payloadText,
  payloadU32,
} from '../linux/netlink.ts'
import { hostU32 } from './key.ts'
import {
  datapathAttr,
  datapathCommand,
  datapathVersion,
  featureUnaligned,
  flowAttr,
  flowCommand,
  messageHeader,
  vportAttr,
  vportCommand,
  vportNetdev,
} from './protocol.ts'

/** Ids of the module's generic netlink families, which differ from boot to boot. */
export interface Families {
  readonly datapath: number
  readonly vport: number
  readonly flow: number
  readonly packet: number
  /** 0 where the module has no meters. */
  readonly meter: number
  /** 0 if the module has no conntrack zone limits. */
  readonly limit: number
}

/** A vport as the kernel reports it. */
export interface ModuleVport {
  readonly number: number
  readonly type: number
  readonly name: string
  readonly ifindex: number
}

/** The datapath's counters since its creation. */
export interface ModuleStats {
  readonly misses: number
  readonly lost: number
}

/** A dumped flow. Each part is a start and an end offset in `memory`. Both are 0 for a missing part. */
export interface ModuleFlow {
  readonly memory: Uint8Array
  readonly ufid: number
  readonly ufidEnd: number
  readonly key: number
  readonly keyEnd: number
  readonly mask: number
  readonly maskEnd: number
  readonly actions: number
  readonly actionsEnd: number
  readonly packets: number
  readonly bytes: number
  /** CLOCK_MONOTONIC of the last packet; 0 when there has been none. */
  readonly usedMs: number
}

/** One of the module's datapaths. */
export class Module {
  readonly families: Families
  readonly datapath: number
  readonly #socket: NetlinkSocket

  /** Creates the datapath or opens the existing one. @throws DatapathError */
  constructor(name: string) {
    this.#socket = new NetlinkSocket(genericProtocol)
    try {
      this.families = findFamilies(this.#socket)
      this.datapath = this.#create(name)
      this.#setUp(name)
    } catch (error) {
      this.#socket.close()
      throw asDatapathError(error)
    }
  }

  /** Attaches an interface or creates an internal one. `number` must be unused. @throws DatapathError */
  createVport(
    name: string,
    number: number | undefined,
    upcallPid: number,
    type: number = vportNetdev,
  ): ModuleVport {
    const payload = this.payload(vportCommand.create)
    if (number !== undefined) payload.attributeU32(vportAttr.number, number)
    payload.attributeU32(vportAttr.type, type).attributeText(vportAttr.name, name)
    payload.attributeU32(vportAttr.upcallPid, upcallPid)
    this.change(`add vport ${name}`, this.families.vport, payload)
    const request = this.payload(vportCommand.get).attributeText(vportAttr.name, name).finish()
    const [vport] = this.#guard(() =>
      this.#socket.query(`find vport ${name}`, this.families.vport, request).map(readVport),
    )
    if (vport === undefined)
      throw new DatapathError('ENODEV', `vport ${name} disappeared after it was created`)
    return vport
  }

  /** Sets the netlink port id that receives a vport's flow misses. @throws DatapathError */
  directVport(number: number, upcallPid: number): void {
    const payload = this.payload(vportCommand.set).attributeU32(vportAttr.number, number)
    payload.attributeU32(vportAttr.upcallPid, upcallPid)
    this.change(`set up vport ${number}`, this.families.vport, payload)
  }

  /** Removes a vport. An unknown number is not an error. @throws DatapathError */
  removeVport(number: number): void {
    const payload = this.payload(vportCommand.remove).attributeU32(vportAttr.number, number)
    this.change(`remove vport ${number}`, this.families.vport, payload, ['ENODEV'])
  }

  /** Returns all vports except the local vport 0. @throws DatapathError */
  vports(): readonly ModuleVport[] {
    const payload = this.payload(vportCommand.get).finish()
    return this.#guard(() => this.#socket.dump('list vports', this.families.vport, payload))
      .map(readVport)
      .filter(({ number }) => number !== 0)
  }

  /** @throws DatapathError */
  stats(): ModuleStats {
    const stats = findAttribute(this.attributes(), datapathAttr.stats)
    if (stats === undefined || stats.length < 32) return { misses: 0, lost: 0 }
    return { misses: readU64(stats, 8), lost: readU64(stats, 16) }
  }

  /** Returns the datapath's raw attributes. @throws DatapathError */
  attributes(): readonly Attribute[] {
    const payload = this.payload(datapathCommand.get, datapathVersion)
    const [reply] = this.query('read the datapath', this.families.datapath, payload)
    return reply === undefined ? [] : attributesOf(reply)
  }

  /** Dumps all flows. @throws DatapathError */
  flows(): readonly ModuleFlow[] {
    const payload = this.payload(flowCommand.get).finish()
    return this.#guard(() =>
      this.#socket.dumpAs('list flows', this.families.flow, payload, readFlow),
    )
  }

  /** Removes a dumped flow. @throws DatapathError */
  removeFlow({ memory, ufid, ufidEnd, key, keyEnd }: ModuleFlow): void {
    const payload = this.payload(flowCommand.remove)
    if (ufid !== 0) payload.attribute(flowAttr.ufid, memory.subarray(ufid, ufidEnd))
    else payload.attribute(flowAttr.key, memory.subarray(key, keyEnd))
    this.change('remove a flow', this.families.flow, payload, ['ENOENT'])
  }

  /** Removes all flows. @throws DatapathError */
  removeFlows(): void {
    this.change('remove all flows', this.families.flow, this.payload(flowCommand.remove))
  }

  close(): void {
    this.#socket.close()
  }

  #create(name: string): number {
    const payload = header(datapathCommand.create, datapathVersion, 0)
    payload.attributeText(datapathAttr.name, name).attributeU32(datapathAttr.upcallPid, 0)
    payload.attributeU32(datapathAttr.userFeatures, featureUnaligned)
    this.change(`create datapath ${name}`, this.families.datapath, payload, ['EEXIST'])
    const index = findDatapath(this.#socket, this.families.datapath, name)
    if (index === undefined)
      throw new DatapathError(
        'ENODEV',
        `datapath ${name} cannot be created: an interface named ${name} exists`,
      )
    return index
  }

  /** Sets the features, because another program may have created an existing datapath with different ones. */
  #setUp(name: string): void {
    const payload = this.payload(datapathCommand.set, datapathVersion)
    payload.attributeU32(datapathAttr.userFeatures, featureUnaligned)
    this.change(`set up datapath ${name}`, this.families.datapath, payload)
  }

  /** Starts a request about this datapath. */
  payload(command: number, version = 1): PayloadWriter {
    return header(command, version, this.datapath)
  }

  /** Sends a query. The errors in `absent` give an empty result. @throws DatapathError */
  query(
    name: string,
    family: number,
    payload: PayloadWriter,
    absent: readonly string[] = [],
  ): readonly NetlinkMessage[] {
    try {
      return this.#socket.query(name, family, payload.finish())
    } catch (error) {
      if (error instanceof NetlinkError && absent.includes(error.code)) return []
      throw asDatapathError(error)
    }
  }

  /** Requests a change, and ignores the errors in `harmless`. @throws DatapathError */
  change(
    name: string,
    type: number,
    payload: PayloadWriter,
    harmless: readonly string[] = [],
  ): void {
    try {
      this.#socket.change(name, type, 0, payload.finish())
    } catch (error) {
      if (error instanceof NetlinkError && harmless.includes(error.code)) return
      throw asDatapathError(error)
    }
  }

  #guard<T>(run: () => T): T {
    try {
      return run()
    } catch (error) {
      throw asDatapathError(error)
    }
  }
}

/** Deletes the named datapath and its flows. The interfaces remain. */
export function removeDatapath(name: string): boolean {
  const socket = new NetlinkSocket(genericProtocol)
  try {
    const { datapath } = findFamilies(socket)
    const index = findDatapath(socket, datapath, name)
    if (index === undefined) return false
    const payload = header(datapathCommand.remove, datapathVersion, index).finish()
    socket.change(`remove datapath ${name}`, datapath, 0, payload)
    return true
  } catch (error) {
    if (error instanceof NetlinkError && error.code === 'ENOENT') return false
    throw asDatapathError(error)
  } finally {
    socket.close()
  }
}

function findDatapath(socket: NetlinkSocket, family: number, name: string): number | undefined {
  const payload = header(datapathCommand.get, datapathVersion, 0)
    .attributeText(datapathAttr.name, name)
    .finish()
  try {
    const [reply] = socket.query(`find datapath ${name}`, family, payload)
    return reply === undefined ? undefined : payloadU32(reply.payload.subarray(4))
  } catch (error) {
    if (error instanceof NetlinkError && error.code === 'ENODEV') return undefined
    throw error
  }
}

/** Resolves the family ids. The lookup makes the kernel load the module. */
function findFamilies(socket: NetlinkSocket): Families {
  return {
    datapath: findFamily(socket, 'ovs_datapath'),
    vport: findFamily(socket, 'ovs_vport'),
    flow: findFamily(socket, 'ovs_flow'),
    packet: findFamily(socket, 'ovs_packet'),
    meter: findOptionalFamily(socket, 'ovs_meter'),
    limit: findOptionalFamily(socket, 'ovs_ct_limit'),
  }
}

/** genlmsghdr and ovs_header */
export function header(command: number, version: number, datapath: number): PayloadWriter {
  return new PayloadWriter().u8(command).u8(version).u16(0).u32(datapath)
}

/** Returns the attributes of an Open vSwitch message. */
export function attributesOf({ payload }: NetlinkMessage): readonly Attribute[] {
  return decodeAttributes(payload.subarray(8))
}

function readVport(message: NetlinkMessage): ModuleVport {
  const attributes = attributesOf(message)
  const number = (type: number): number => payloadU32(findAttribute(attributes, type)) ?? 0
  return {
    number: number(vportAttr.number),
    type: number(vportAttr.type),
    name: payloadText(findAttribute(attributes, vportAttr.name)) ?? '',
    ifindex: number(vportAttr.ifindex),
  }
}

/** Decodes a flow without an object per attribute, because a dump may have many thousands of flows. */
function readFlow(memory: Uint8Array, message: number): ModuleFlow {
  // Plain variables instead of destructuring make this fast before V8 has optimized it.
  let ufid = 0
  let ufidEnd = 0
  let key = 0
  let keyEnd = 0
  let mask = 0
  let maskEnd = 0
  let actions = 0
  let actionsEnd = 0
  let packets = 0
  let bytes = 0
  let usedMs = 0
  const messageEnd = message + hostU32(memory, message)
  for (let at = message + messageHeader; at + 4 <= messageEnd; ) {
    const word = hostU32(memory, at)
    const size = word & 0xffff
    const start = at + 4
    const end = at + size
    if (size < 4 || end > messageEnd) break
    switch ((word >>> 16) & 0x3fff) {
      case flowAttr.ufid:
        ufid = start
        ufidEnd = end
        break
      case flowAttr.key:
        key = start
        keyEnd = end
        break
      case flowAttr.mask:
        mask = start
        maskEnd = end
        break
      case flowAttr.actions:
        actions = start
        actionsEnd = end
        break
      case flowAttr.used:
        usedMs = readU64(memory, start)
        break
      case flowAttr.stats:
        packets = readU64(memory, start)
        bytes = readU64(memory, start + 8)
    }
    at += (size + 3) & ~3
  }
  return {
    memory,
    ufid,
    ufidEnd,
    key,
    keyEnd,
    mask,
    maskEnd,
    actions,
    actionsEnd,
    packets,
    bytes,
    usedMs,
  }
}

/** Reads a 64-bit counter, with the precision of a double. */
export function readU64(bytes: Uint8Array, at: number): number {
  return hostU32(bytes, at) + hostU32(bytes, at + 4) * 0x1_0000_0000
}

const advice: Readonly<Record<string, string>> = {
  ENOENT: 'this kernel has no openvswitch module; install or load it, or use the ebpf datapath',
  EPERM: 'run as root with CAP_NET_ADMIN',
  EBUSY: 'the interface belongs to another bridge or datapath; remove it from there first',
}

function asDatapathError(error: unknown): unknown {
  if (!(error instanceof NetlinkError)) return error
  const hint = advice[error.code]
  const message = hint === undefined ? error.message : `${error.message}: ${hint}`
  return new DatapathError(error.code, message, { cause: error })
}
