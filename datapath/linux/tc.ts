/**
 * The parts of traffic control that run eBPF programs: the `clsact` qdisc and `bpf` filters in direct-action
 * mode. Constants are from linux/pkt_sched.h and linux/pkt_cls.h.
 */
import {
  decodeAttributes,
  findAttribute,
  flag,
  NetlinkError,
  type NetlinkSocket,
  PayloadWriter,
  payloadText,
  payloadU32,
} from './netlink.ts'

/** The tc hook of an interface. */
export type Direction = 'ingress' | 'egress'

/** A program that an interface runs. */
export interface Filter {
  readonly name: string
  /** The kernel's id of the program, for BPF_PROG_GET_FD_BY_ID. */
  readonly programId: number
}

const newQdisc = 36
const delQdisc = 37
const newFilter = 44
const delFilter = 45
const getFilter = 46
const clsactHandle = 0xffff_0000
const clsactParent = 0xffff_fff1
const parents = { ingress: 0xffff_fff2, egress: 0xffff_fff3 } // TC_H_MIN_INGRESS, _EGRESS
const tca = { kind: 1, options: 2 }
const bpf = { fd: 6, name: 7, flags: 8, id: 11 }
const directAction = 1
/** The priority of MidoNet's filters, and ETH_P_ALL in network order. */
const info = (0x4d4e << 16) | 0x0300
const handle = 1

/**
 * Adds a `clsact` qdisc if there is none, and returns whether it did. While the kernel adds it, the interface
 * drops all outgoing packets (dev_deactivate in net/sched/sch_generic.c). @throws NetlinkError
 */
export function ensureClsact(socket: NetlinkSocket, index: number): boolean {
  const payload = tcHeader(index, clsactHandle, clsactParent, 0).attributeText(tca.kind, 'clsact')
  const flags = flag.create | flag.exclusive
  try {
    socket.change(`clsact on interface ${index}`, newQdisc, flags, payload.finish())
    return true
  } catch (error) {
    if (!(error instanceof NetlinkError) || error.code !== 'EEXIST') throw error
    return false
  }
}

/** Removes the qdisc with all its filters. A missing qdisc or interface is not an error. @throws NetlinkError */
export function removeClsact(socket: NetlinkSocket, index: number): void {
  const payload = tcHeader(index, clsactHandle, clsactParent, 0).attributeText(tca.kind, 'clsact')
  try {
    socket.change(`remove clsact of interface ${index}`, delQdisc, 0, payload.finish())
  } catch (error) {
    if (!wasMissing(error)) throw error
  }
}

/** Attaches a program, atomically replacing the previous one. */
export function setFilter(
  socket: NetlinkSocket,
  index: number,
  direction: Direction,
  name: string,
  programFd: number,
): void {
  const payload = tcHeader(index, handle, parents[direction], info)
  payload
    .attributeText(tca.kind, 'bpf')
    .nest(tca.options, (options) =>
      options
        .attributeU32(bpf.fd, programFd)
        .attributeText(bpf.name, name)
        .attributeU32(bpf.flags, directAction),
    )
  const flags = flag.create | flag.replace
  socket.change(`program on interface ${index}`, newFilter, flags, payload.finish())
}

/** Removes MidoNet's filter. A missing filter or interface is not an error. */
export function removeFilter(socket: NetlinkSocket, index: number, direction: Direction): void {
  const payload = tcHeader(index, handle, parents[direction], info).attributeText(tca.kind, 'bpf')
  try {
    socket.change(`remove program of interface ${index}`, delFilter, 0, payload.finish())
  } catch (error) {
    if (!wasMissing(error)) throw error
  }
}

/** Returns whether a removal has failed for lack of its object. Without the qdisc, the error is EINVAL. */
function wasMissing(error: unknown): boolean {
  return error instanceof NetlinkError && ['ENOENT', 'ENODEV', 'EINVAL'].includes(error.code)
}

/** Returns the filter at MidoNet's priority, if there is one. */
export function findFilter(
  socket: NetlinkSocket,
  index: number,
  direction: Direction,
): Filter | undefined {
  for (const reply of listFilters(socket, index, direction)) {
    if (readWord(reply, 16) !== info || readWord(reply, 8) !== handle) continue
    const attributes = decodeAttributes(reply.subarray(20))
    const options = findAttribute(attributes, tca.options)
    if (payloadText(findAttribute(attributes, tca.kind)) !== 'bpf' || !options) continue
    const inner = decodeAttributes(options)
    const programId = payloadU32(findAttribute(inner, bpf.id))
    const name = payloadText(findAttribute(inner, bpf.name))
    if (programId !== undefined && name !== undefined) return { name, programId }
  }
  return undefined
}

/** Returns whether another ingress filter runs before MidoNet's. @throws NetlinkError */
export function hasEarlierFilter(socket: NetlinkSocket, index: number): boolean {
  const filters = listFilters(socket, index, 'ingress')
  // The kernel lists filters in the order in which they run. The entry without a handle only opens a priority.
  const own = filters.findIndex(
    (filter) => readWord(filter, 16) === info && readWord(filter, 8) === handle,
  )
  return filters.slice(0, Math.max(own, 0)).some((filter) => readWord(filter, 8) !== 0)
}

function listFilters(
  socket: NetlinkSocket,
  index: number,
  direction: Direction,
): readonly Uint8Array[] {
  const payload = tcHeader(index, 0, parents[direction], 0).finish()
  try {
    return socket
      .dump(`filters of interface ${index}`, getFilter, payload)
      .map((message) => message.payload)
  } catch (error) {
    // A kernel without classifiers has no filters. For a missing qdisc or interface, the dump is empty.
    if (error instanceof NetlinkError && ['ENOTSUP', 'EOPNOTSUPP'].includes(error.code)) return []
    throw error
  }
}

/** Reads a field of struct tcmsg. Returns undefined if the message is truncated. */
function readWord(message: Uint8Array, offset: number): number | undefined {
  return message.length < 20 ? undefined : payloadU32(message.subarray(offset, offset + 4))
}

/** struct tcmsg, linux/rtnetlink.h */
function tcHeader(
  index: number,
  handleNumber: number,
  parent: number,
  infoNumber: number,
): PayloadWriter {
  return new PayloadWriter().u32(0).u32(index).u32(handleNumber).u32(parent).u32(infoNumber)
}
