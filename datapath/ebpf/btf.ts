/**
 * Function signatures in the BPF Type Format (linux/btf.h, Documentation/bpf/btf.rst).
 *
 * The signatures exist only to reduce the verifier's work. It checks a global function once, against its
 * signature, but checks a static function again for every call. Only a kernel that was built with BTF accepts
 * them.
 */
import type { Program } from './assembler.ts'

// BTF_KIND_* values, which go into the highest byte of `info`, and BTF_FUNC_GLOBAL.
const kind = { int: 1, pointer: 2, struct: 4, func: 12, prototype: 13 } as const
const globalLinkage = 1
const magicAndVersion = 0x0001_eb9f
const headerSize = 24
/** Type ids. BTF numbers the types from 1 in order of definition. */
const id = { int: 1, context: 2, pointer: 3, firstPrototype: 4, firstFunction: 9 } as const
/** There is a prototype for each number of integers that fits into the registers. */
const integerCounts = [0, 1, 2, 3, 4] as const

/** The BTF data of a program. */
export interface FunctionTypes {
  /** The input for BPF_BTF_LOAD. */
  readonly types: Uint8Array
  /** One struct bpf_func_info per function: its first instruction and its type id. */
  readonly functions: Uint32Array
}

/** Builds the BTF data. A global function takes the context and integers, and returns an integer. */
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
    ...integerCounts.flatMap((count) => [
      ...[0, (kind.prototype << 24) | (1 + count), id.int, name('context'), id.pointer],
      ...integerCounts.slice(0, count).flatMap((index) => [name(`value${index}`), id.int]),
    ]),
    ...functions.flatMap((fn) => [
      name(fn.name),
      (kind.func << 24) | (fn.isGlobal ? globalLinkage : 0),
      id.firstPrototype + (fn.isGlobal ? fn.integers : 0),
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
