/**
 * An eBPF assembler with labels for jumps and symbolic names for maps. An instruction is 8 bytes (struct
 * bpf_insn in linux/bpf.h): opcode, destination and source register, 16-bit offset and 32-bit immediate.
 *
 * Registers, access widths and immediates have distinct types, so the compiler rejects one in the place of
 * another. The calling convention is:
 *
 *   r0        return value
 *   r1 to r5  arguments; clobbered by calls
 *   r6 to r9  preserved across calls
 *   fp (r10)  read-only frame pointer; the stack is at negative offsets
 *
 * The emitters use r0 to r5 as scratch registers and give r6 to r9 role names, such as `skb`.
 */

/** An eBPF register. */
export interface Register {
  readonly index: number
}

/** The general-purpose registers. */
export const r0: Register = { index: 0 },
  r1: Register = { index: 1 },
  r2: Register = { index: 2 },
  r3: Register = { index: 3 },
  r4: Register = { index: 4 },
  r5: Register = { index: 5 },
  r6: Register = { index: 6 },
  r7: Register = { index: 7 },
  r8: Register = { index: 8 },
  r9: Register = { index: 9 }

/** The frame pointer, r10. */
export const fp: Register = { index: 10 }

/** The width of a memory access. */
export type Width = 'u8' | 'u16' | 'u32' | 'u64'

/** The access widths, named like the kernel's integer types. */
export const u8 = 'u8',
  u16 = 'u16',
  u32 = 'u32',
  u64 = 'u64'

/** The condition of a jump. `sgt` and `slt` are signed. `set` is true if the operands share a bit. */
export type Comparison = 'eq' | 'ne' | 'gt' | 'ge' | 'lt' | 'le' | 'sgt' | 'slt' | 'set'

/** A programming error in an emitter: a label is undefined, duplicate or out of range. */
export class AssemblerError extends Error {
  override readonly name = 'AssemblerError'
  readonly code = 'ASSEMBLER'
}

/** An instruction into which the loader must write the file descriptor of a map. */
export interface Relocation {
  /** The index of the instruction. */
  readonly at: number
  readonly map: string
}

/** An assembled program that is ready to load. */
export interface Program {
  readonly code: Uint8Array<ArrayBuffer>
  readonly relocations: readonly Relocation[]
  /** The functions in code order. The first is the entry point. */
  readonly functions: readonly ProgramFunction[]
}

/** A function of a program. */
export interface ProgramFunction {
  readonly name: string
  /** The index of the first instruction. */
  readonly at: number
  /** Whether the verifier checks the function independently of its callers. See btf.ts. */
  readonly isGlobal: boolean
  /** The number of integers that a global function takes after the context. */
  readonly integers: number
}

const widths: Record<Width, number> = { u8: 0x10, u16: 0x08, u32: 0x00, u64: 0x18 }
const comparisons: Record<Comparison, number> = {
  eq: 0x10,
  gt: 0x20,
  ge: 0x30,
  set: 0x40,
  ne: 0x50,
  sgt: 0x60,
  lt: 0xa0,
  le: 0xb0,
  slt: 0xc0,
}
const operations = {
  add: 0x00,
  sub: 0x10,
  mul: 0x20,
  div: 0x30,
  or: 0x40,
  and: 0x50,
  shl: 0x60,
  shr: 0x70,
  mod: 0x90,
  xor: 0xa0,
  mov: 0xb0,
  /** A shift to the right that keeps the sign. */
  sar: 0xc0,
} as const
const registerOperand = 0x08
const class32 = 0x04
const class64 = 0x07

/** An ALU operation. */
export type Operation = keyof typeof operations

/** A register or a 32-bit immediate. */
export type Operand = Register | number

/** The optional instructions that a kernel has. */
export interface Extensions {
  /** Atomic operations that return the old value: from Linux 5.12, and 5.18 on arm64. */
  readonly fetch: boolean
  /** The instruction `may_goto`: from Linux 6.9. */
  readonly mayGoto: boolean
}

/** Collects the instructions of one program. Methods that emit return `this` for chaining. */
export class Assembler {
  readonly extensions: Extensions

  constructor({ fetch = false, mayGoto = false }: Partial<Extensions> = {}) {
    this.extensions = { fetch, mayGoto }
  }

  readonly #instructions: { op: number; registers: number; offset: number; value: number }[] = []
  readonly #labels = new Map<string, number>()
  readonly #jumps: { readonly at: number; readonly label: string; readonly call: boolean }[] = []
  readonly #relocations: Relocation[] = []
  readonly #functions: ProgramFunction[] = [{ name: 'main', at: 0, isGlobal: false, integers: 0 }]
  #labelCount = 0
  #hasLocalLabels = false

  /** Returns a label name that is unique in the program. */
  unique(stem: string): string {
    this.#labelCount++
    return `${stem}#${this.#labelCount}`
  }

  /** Defines a label. A name that starts with a dot is local to the current function. */
  label(localName: string): this {
    const name = this.#fullName(localName)
    if (this.#labels.has(name)) throw new AssemblerError(`label ${name} is defined twice`)
    this.#labels.set(name, this.#instructions.length)
    return this
  }

  /** Makes all labels of `emit` local to the current function, so that a program can have an emitter twice. */
  withLocalLabels(emit: () => void): void {
    this.#hasLocalLabels = true
    emit()
    this.#hasLocalLabels = false
  }

  /** Starts a function and defines its name as a label. */
  begin(name: string, linkage: 'static' | 'global' = 'static', integers = 1): this {
    const at = this.#instructions.length
    this.#functions.push({ name, at, isGlobal: linkage === 'global', integers })
    return this.label(name)
  }

  /** `dst = fp + offset`: the address of a stack variable. */
  pointAt(dst: Register, offset: number): this {
    return this.mov(dst, fp).op('add', dst, offset)
  }

  /** `dst = dst <operation> operand`, on 64 bits. */
  op(operation: Operation, dst: Register, operand: Operand): this {
    return this.#arithmetic(operations[operation] | class64, dst, operand)
  }

  /** Like `op`, but on 32 bits. Clears the upper half of `dst`. */
  op32(operation: Operation, dst: Register, operand: Operand): this {
    return this.#arithmetic(operations[operation] | class32, dst, operand)
  }

  mov(dst: Register, operand: Operand): this {
    return this.op('mov', dst, operand)
  }

  /** Converts between network order and host order (little-endian). Clears the upper bits. */
  swap(dst: Register, width: typeof u16 | typeof u32): this {
    return this.#emit(0xdc, dst.index, 0, 0, width === u16 ? 16 : 32)
  }

  /** `dst = *(base + offset)` */
  load(width: Width, dst: Register, base: Register, offset: number): this {
    return this.#emit(0x61 | widths[width], dst.index, base.index, offset, 0)
  }

  /** `*(base + offset) = operand` */
  store(width: Width, base: Register, offset: number, operand: Operand): this {
    if (typeof operand === 'number')
      return this.#emit(0x62 | widths[width], base.index, 0, offset, operand)
    return this.#emit(0x63 | widths[width], base.index, operand.index, offset, 0)
  }

  /** `*(base + offset) += src`, atomically. */
  atomicAdd(
    base: Register,
    offset: number,
    src: Register,
    width: typeof u32 | typeof u64 = u64,
  ): this {
    return this.#emit(0xc3 | widths[width], base.index, src.index, offset, 0)
  }

  /** `dst = ++*(u32 *)base`. It is atomic with the extension `fetch`. Otherwise two CPUs can get the same number. */
  increment(dst: Register, base: Register): this {
    if (!this.extensions.fetch)
      return this.load(u32, dst, base, 0).op('add', dst, 1).store(u32, base, 0, dst)
    return this.mov(dst, 1).#emit(0xc3, base.index, dst.index, 0, 1).op('add', dst, 1) // BPF_ADD | BPF_FETCH
  }

  /** Loads a reference to a map, for use as a helper argument. */
  map(dst: Register, name: string): this {
    return this.#wide(dst, 1, 0, name) // BPF_PSEUDO_MAP_FD
  }

  /** Loads the address of the only value of an array map, plus `offset`. This avoids a lookup. */
  mapValue(dst: Register, name: string, offset: number): this {
    return this.#wide(dst, 2, offset, name) // BPF_PSEUDO_MAP_VALUE
  }

  /** Calls a kernel helper. */
  helper(number: number): this {
    return this.#emit(0x85, 0, 0, 0, number)
  }

  /** Calls the function that starts at `label`. */
  call(label: string): this {
    this.#jumps.push({ at: this.#instructions.length, label, call: true })
    return this.#emit(0x85, 0, 1, 0, 0) // BPF_PSEUDO_CALL
  }

  exit(): this {
    return this.#emit(0x95, 0, 0, 0, 0)
  }

  jump(label: string): this {
    return this.#jump(0x05, 0, 0, 0, label)
  }

  /** Jumps to `label` if `left <comparison> right`, on 64 bits. */
  when(left: Register, comparison: Comparison, right: Operand, label: string): this {
    const op = comparisons[comparison] | 0x05
    if (typeof right === 'number') return this.#jump(op, left.index, 0, right, label)
    return this.#jump(op | registerOperand, left.index, right.index, 0, label)
  }

  /** Jumps to `label` when the kernel's own limit on the iterations of a function is reached. */
  mayGoto(label: string): this {
    return this.#jump(0xe5, 0, 0, 0, label) // BPF_JMP | BPF_JCOND
  }

  /** Resolves all jumps and returns the program. @throws AssemblerError */
  finish(): Program {
    for (const { at, label, call } of this.#jumps) {
      const target = this.#labels.get(label)
      const instruction = this.#instructions[at]
      if (target === undefined || instruction === undefined)
        throw new AssemblerError(`label ${label} is not defined`)
      const distance = target - at - 1
      if (call) instruction.value = distance
      else if (distance > 0x7fff || distance < -0x8000)
        throw new AssemblerError(`label ${label} is out of range of a 16-bit jump`)
      else instruction.offset = distance
    }
    const code = new Uint8Array(this.#instructions.length * 8)
    const view = new DataView(code.buffer)
    for (const [index, { op, registers, offset, value }] of this.#instructions.entries()) {
      view.setUint8(index * 8, op)
      view.setUint8(index * 8 + 1, registers)
      view.setInt16(index * 8 + 2, offset, true)
      view.setInt32(index * 8 + 4, value, true)
    }
    return { code, relocations: this.#relocations, functions: this.#functions }
  }

  #fullName(label: string): string {
    const isLocal = this.#hasLocalLabels || label.startsWith('.')
    return isLocal ? `${this.#functions.at(-1)?.name}${label}` : label
  }

  #arithmetic(op: number, dst: Register, operand: Operand): this {
    if (typeof operand === 'number') return this.#emit(op, dst.index, 0, 0, operand)
    return this.#emit(op | registerOperand, dst.index, operand.index, 0, 0)
  }

  #jump(op: number, dst: number, src: number, value: number, label: string): this {
    this.#jumps.push({ at: this.#instructions.length, label: this.#fullName(label), call: false })
    return this.#emit(op, dst, src, 0, value)
  }

  /** Emits a load of a 64-bit immediate, which takes two instructions. */
  #wide(dst: Register, kind: number, offset: number, map: string): this {
    this.#relocations.push({ at: this.#instructions.length, map })
    return this.#emitRaw(0x18, dst.index | (kind << 4), 0, 0).#emitRaw(0, 0, 0, offset)
  }

  #emit(op: number, dst: number, src: number, offset: number, value: number): this {
    return this.#emitRaw(op, dst | (src << 4), offset, value)
  }

  #emitRaw(op: number, registers: number, offset: number, value: number): this {
    this.#instructions.push({ op, registers, offset, value: value | 0 })
    return this
  }
}
