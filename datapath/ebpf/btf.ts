/**
 * The types of a program's functions, in the BPF Type Format (linux/btf.h, Documentation/bpf/btf.rst).
 * They are told for one reason: a function of global linkage is checked once, by its type, where another
 * is checked anew for each call. Only a kernel that has types of its own takes them.
 */
import type { Program } from './assembler.ts'

// BTF_KIND_…, in the highest byte of `info`; BTF_FUNC_GLOBAL
const kind = { int: 1, pointer: 2, struct: 4, func: 12, prototype: 13 } as const
const globalLinkage = 1
const magicAndVersion = 0x0001_eb9f
const headerSize = 24
/** Types are numbered from 1, in their order. */
const id = { int: 1, context: 2, pointer: 3, unchecked: 4, global: 5, firstFunction: 6 } as const

export interface FunctionTypes {
  /** For BPF_BTF_LOAD. */
  readonly types: Uint8Array
  /** struct bpf_func_info for each function: its first instruction, and its type. */
  readonly functions: Uint32Array
}

/** A global function takes the context and a number, and returns a number. */
export function describeFunctions({ functions }: Program): FunctionTypes {
  let names = '\0'
  const name = (text: string): number => {
    names += `${text}\0`
    return names.length - text.length - 1
  }
  const words = [
    ...[name('int'), kind.int << 24, 4, 32],
    ...[name('__sk_buff'), kind.struct << 24, 0],
    ...[0, kind.pointer << 24, id.context],
    ...[0, (kind.prototype << 24) | 1, id.int, name('context'), id.pointer],
    ...[0, (kind.prototype << 24) | 2, id.int, name('context'), id.pointer, name('value'), id.int],
    ...functions.flatMap((one) => [
      name(one.name),
      (kind.func << 24) | (one.isGlobal ? globalLinkage : 0),
      one.isGlobal ? id.global : id.unchecked,
    ]),
  ]
  const size = 4 * words.length
  const all = Uint32Array.of(magicAndVersion, headerSize, 0, size, size, names.length, ...words)
  return {
    types: Buffer.concat([new Uint8Array(all.buffer), Buffer.from(names)]),
    functions: Uint32Array.from(
      functions.flatMap(({ at }, index) => [at, id.firstFunction + index]),
    ),
  }
}
