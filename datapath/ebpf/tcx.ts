/**
 * Program attachment with tcx (Linux 6.6), which avoids the overhead of a qdisc and filters. Programs are
 * attached without a BPF link, so that they stay when the process exits. A link would have to be pinned in
 * bpffs, which a managed plugin does not have. Offsets are those of union bpf_attr in linux/bpf.h.
 */
import type { Direction } from '../linux/tc.ts'
import { beginCall, bpfError } from './bpf.ts'

const command = { attach: 8, detach: 9, query: 16 } as const
const attachTypes = { ingress: 46, egress: 47 } as const // BPF_TCX_INGRESS, BPF_TCX_EGRESS
const replace = 4 // BPF_F_REPLACE
/** BPF_MPROG_MAX */
const programsMax = 64

/** Returns the ids of an interface's programs, or undefined if tcx or the interface does not exist. */
export function listTcx(index: number, direction: Direction): readonly number[] | undefined {
  const attr = beginCall()
  attr.u32(0, index).u32(4, attachTypes[direction])
  attr.pointer(16, attr.address(attr.buffer)).u32(24, programsMax)
  if (attr.call(command.query, 64) < 0) return undefined
  return Array.from({ length: attr.view.getUint32(24, true) }, (_, at) =>
    attr.view.getUint32(attr.buffer + 4 * at, true),
  )
}

/** Attaches a program, or atomically replaces `before`. @throws DatapathError */
export function attachTcx(
  index: number,
  direction: Direction,
  programFd: number,
  before?: number,
): void {
  const attr = beginCall().u32(0, index).u32(4, programFd).u32(8, attachTypes[direction])
  if (before !== undefined) attr.u32(12, replace).u32(16, before)
  const result = attr.call(command.attach, 32)
  if (result < 0) throw bpfError(`program on interface ${index}`, result)
}

/** Detaches a program. A missing program or interface is not an error. */
export function detachTcx(index: number, direction: Direction, programFd: number): void {
  const attr = beginCall().u32(0, index).u32(4, programFd).u32(8, attachTypes[direction])
  attr.call(command.detach, 32)
}
