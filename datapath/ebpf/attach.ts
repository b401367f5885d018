/**
 * Attachment of programs to interfaces, with tcx or with a `clsact` filter.
 *
 * tcx is used if the kernel has it and the agent created the interface. Host interfaces always use a filter,
 * for two reasons: existing filters stay in force, and an interface that moves to another network namespace
 * loses a filter but would keep a tcx program.
 *
 * An interface starts with a filter and is promoted to tcx later. A program is replaced by the mechanism that
 * attached it, so a packet always meets exactly one program.
 */
import { DatapathError } from '../datapath.ts'
import { isOwn } from '../linux/interface-restore.ts'
import { NetlinkError, type NetlinkSocket } from '../linux/netlink.ts'
import { close } from '../linux/syscall.ts'
import {
  type Direction,
  ensureClsact,
  findFilter,
  hasEarlierFilter,
  removeFilter,
  setFilter,
} from '../linux/tc.ts'
import { describeProgramFd, openProgram } from './bpf.ts'
import { attachTcx, detachTcx, listTcx } from './tcx.ts'

/** A loaded program. */
export interface Loaded {
  readonly fd: number
  /** The kernel's id of the program. */
  readonly id: number
}

/** A program that is attached to an interface. */
export interface Attached {
  readonly programId: number
  readonly by: 'tcx' | 'filter'
}

/** A program's name is a prefix of the datapath's name and a prefix of its hash, of these lengths. */
const nameSize = 7

/** Returns a program name that fits the kernel's 15 characters. `hash` identifies the code. */
export function programName(datapath: string, hash: string): string {
  return `${datapath.slice(0, nameSize)}_${hash.slice(0, nameSize)}`
}

/** Returns the program that makes an interface a port of the datapath `name`. */
export function findAttached(
  links: NetlinkSocket,
  index: number,
  name: string,
  direction: Direction = 'ingress',
): Attached | undefined {
  for (const programId of listTcx(index, direction) ?? [])
    if (isOfDatapath(programId, name)) return { programId, by: 'tcx' }
  const filter = findFilter(links, index, direction)
  return filter?.name === name ? { programId: filter.programId, by: 'filter' } : undefined
}

/** Returns whether a foreign program gets an interface's packets first, and so could pass them to the host. */
export function isPreempted(links: NetlinkSocket, index: number, name: string): boolean {
  const [first] = listTcx(index, 'ingress') ?? []
  return first === undefined ? hasEarlierFilter(links, index) : !isOfDatapath(first, name)
}

function isOfDatapath(programId: number, name: string): boolean {
  const fd = openProgram(programId)
  if (fd === undefined) return false
  const program = describeProgramFd(fd).name
  close(fd)
  return program.startsWith(programName(name, ''))
}

/** The hook to which a program is attached. */
export interface Hook {
  readonly index: number
  readonly interfaceName: string
  readonly direction: Direction
}

/**
 * Attaches a program of the datapath `name`. An existing program is replaced by the same mechanism. Otherwise
 * a filter is used, because the kernel adds it without delay. @throws DatapathError
 */
export function attach(links: NetlinkSocket, hook: Hook, name: string, program: Loaded): void {
  const { index, direction } = hook
  const before = findAttached(links, index, name, direction)
  if (before?.by !== 'tcx') {
    attachFilter(links, index, direction, name, program.fd)
    return
  }
  const fd = openProgram(before.programId)
  // The kernel rejects replacing a program with itself.
  if (before.programId !== program.id) attachTcx(index, direction, program.fd, fd)
  if (fd !== undefined) close(fd)
  detachFilter(links, index, direction, name)
}

/**
 * Moves an interface's program from its filter to tcx if possible, and returns whether it did. The kernel
 * waits about 10 ms for packets in flight. While both are attached, tcx runs first and its verdict is final.
 * @throws DatapathError
 */
export function promote(
  links: NetlinkSocket,
  { index, interfaceName, direction }: Hook,
  name: string,
  program: Loaded,
): boolean {
  const before = findAttached(links, index, name, direction)
  if (before?.by !== 'filter' || !isOwn(interfaceName) || !canFindTcx(index, program)) return false
  attachTcx(index, direction, program.fd)
  detachFilter(links, index, direction, name)
  return true
}

/** Detaches the program of the datapath `name`. A missing program or interface is not an error. */
export function detach(links: NetlinkSocket, index: number, name: string): void {
  detachFilter(links, index, 'ingress', name)
  const before = findAttached(links, index, name)
  const fd = before === undefined ? undefined : openProgram(before.programId)
  if (fd === undefined) return
  detachTcx(index, 'ingress', fd)
  close(fd)
}

function detachFilter(
  links: NetlinkSocket,
  index: number,
  direction: Direction,
  name: string,
): void {
  if (findFilter(links, index, direction)?.name === name) removeFilter(links, index, direction)
}

/** Returns whether tcx exists and the process may open a program by id, which a filter does not require. */
function canFindTcx(index: number, { id }: Loaded): boolean {
  if (listTcx(index, 'ingress') === undefined) return false
  const fd = openProgram(id)
  if (fd !== undefined) close(fd)
  return fd !== undefined
}

/** Attaches a program with a filter of the given name. @throws DatapathError */
export function attachFilter(
  links: NetlinkSocket,
  index: number,
  direction: Direction,
  name: string,
  program: number,
): void {
  try {
    ensureClsact(links, index)
    setFilter(links, index, direction, name, program)
  } catch (error) {
    if (!(error instanceof NetlinkError)) throw error
    const advice =
      error.code === 'ENOENT' || error.code === 'EOPNOTSUPP'
        ? ': the kernel lacks NET_SCH_INGRESS or NET_CLS_BPF; load sch_ingress and cls_bpf'
        : ''
    throw new DatapathError(error.code, `${error.message}${advice}`, { cause: error })
  }
}
