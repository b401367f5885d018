/**
 * Bindings for bpf(2): maps and programs. The offsets are those of union bpf_attr, struct bpf_prog_info and
 * struct bpf_map_info in linux/bpf.h.
 */
import { release } from 'node:os'
import { DatapathError } from '../datapath.ts'
import { type Arena, arena, bpf, close, errnoName, mapShare } from '../linux/syscall.ts'
import type { Program } from './assembler.ts'
import { describeFunctions } from './btf.ts'

const command = {
  mapCreate: 0,
  lookup: 1,
  update: 2,
  remove: 3,
  nextKey: 4,
  programLoad: 5,
  testRun: 10,
  programById: 13,
  mapById: 14,
  infoByFd: 15,
  loadTypes: 18,
  pop: 21,
  lookupBatch: 24,
  takeBatch: 25,
} as const
const programTypeTc = 3 // BPF_PROG_TYPE_SCHED_CLS
/** BPF_MAP_TYPE_HASH, _ARRAY, _PERCPU_ARRAY, _LRU_HASH, _LPM_TRIE, _QUEUE */
const mapTypes = { hash: 1, array: 2, perCpu: 6, recent: 9, prefix: 11, queue: 22 } as const
/** BPF_F_NO_PREALLOC for hashes and tries, BPF_F_MMAPABLE for arrays. */
const mapFlags = { hash: 1, array: 1024, perCpu: 0, recent: 0, prefix: 1, queue: 0 } as const
const noExist = 1
/** The most entries and bytes that one batch lookup reads. */
const batchMax = { entries: 4_096, bytes: 1 << 20 } as const
const nameMax = 15
const logSize = 1 << 20
/** The programs call no GPL-only helper, so they need no GPL-compatible licence. */
const license = 'Apache-2.0\0'

/** The parameters of a map. */
export interface MapShape {
  readonly name: string
  /** `recent` is an LRU hash. `prefix` is a longest-prefix-match trie. */
  readonly type: keyof typeof mapTypes
  readonly keySize: number
  readonly valueSize: number
  readonly count: number
}

/** Native memory for the attributes of a call and for the data that they point to. */
class Attributes {
  readonly #arena: Arena = arena(1 << 17)

  /** The offset of the data buffer for keys, values and results. */
  readonly buffer = 4096

  get bytes(): Uint8Array {
    return this.#arena.bytes
  }

  get view(): DataView {
    return this.#arena.view
  }

  address(offset: number): number {
    return this.#arena.address + offset
  }

  clear(): this {
    this.#arena.bytes.fill(0, 0, 256)
    return this
  }

  u32(offset: number, value: number): this {
    this.#arena.view.setUint32(offset, value, true)
    return this
  }

  pointer(offset: number, address: number): this {
    this.#arena.view.setBigUint64(offset, BigInt(address), true)
    return this
  }

  text(offset: number, value: string): this {
    this.#arena.bytes.set(Buffer.from(value.slice(0, nameMax)), offset)
    return this
  }

  call(number: number, size: number): number {
    return bpf(number, this.#arena.address, size)
  }
}

let attributes: Attributes | undefined

/** Returns zeroed attributes for a call. All calls share the same memory. */
export function beginCall(): Attributes {
  attributes ??= new Attributes()
  return attributes.clear()
}

/** Returns the remedy for a permission error from bpf(2) on the given kernel release. */
export function permissionAdvice(kernel: string): string {
  const rights = 'run as root with CAP_BPF and CAP_NET_ADMIN'
  const [major = 0, minor = 0] = kernel.split('.').map(Number)
  if (major > 5 || (major === 5 && minor >= 11)) return rights
  return `${rights}, and with CAP_SYS_RESOURCE or an unlimited RLIMIT_MEMLOCK (LimitMEMLOCK=infinity)`
}

/** Converts a negative result of bpf(2) to an error, with a remedy if the user can fix the cause. */
export function bpfError(what: string, result: number): DatapathError {
  const code = errnoName(-result)
  if (code === 'EPERM' || code === 'EACCES')
    return new DatapathError(code, `${what}: ${code}: ${permissionAdvice(release())}`)
  if (code === 'ENOSYS')
    return new DatapathError(code, `${what}: this kernel is built without CONFIG_BPF_SYSCALL`)
  return new DatapathError(code, `${what}: ${code}`)
}

/** The result of a batch lookup: `count` keys and `count` values, each packed in an array. */
export interface Batch {
  readonly keys: Arena
  readonly values: Arena
  readonly count: number
  readonly isLast: boolean
}

/** An eBPF map. Keys and values are passed through buffers that every call reuses. */
export class BpfMap {
  readonly fd: number
  readonly shape: MapShape
  readonly #key: Arena
  readonly #value: Arena
  #batch: { readonly keys: Arena; readonly values: Arena; readonly cursor: Arena } | undefined

  constructor(fd: number, shape: MapShape) {
    this.fd = fd
    this.shape = shape
    this.#key = arena(4096)
    this.#value = arena(4096)
  }

  /** The key buffer. Write the key here before a call. */
  get keyWords(): Uint32Array {
    return this.#key.words
  }

  get keyBytes(): Uint8Array {
    return this.#key.bytes
  }

  get valueBytes(): Uint8Array {
    return this.#value.bytes
  }

  get valueView(): DataView {
    return this.#value.view
  }

  /** Looks up the key and fills the value buffer. Returns false if the key does not exist. */
  lookup(): boolean {
    const result = this.#call(command.lookup, this.#key.address, 0)
    if (result < 0 && errnoName(-result) !== 'ENOENT') throw this.#error('lookup', result)
    return result >= 0
  }

  /** Stores the key and the value. With `onlyIfAbsent`, returns false if the key already exists. */
  update(onlyIfAbsent = false): boolean {
    const result = this.#call(command.update, this.#key.address, onlyIfAbsent ? noExist : 0)
    if (onlyIfAbsent && result < 0 && errnoName(-result) === 'EEXIST') return false
    if (result >= 0) return true
    // A full hash map returns E2BIG (linux/kernel/bpf/hashtab.c).
    if (errnoName(-result) === 'E2BIG')
      throw new DatapathError(
        'ENOSPC',
        `map ${this.shape.name} is full: remove unused entries first`,
      )
    throw this.#error('update', result)
  }

  /** Moves the oldest value of a queue into the value buffer. Returns false if the queue is empty. */
  pop(): boolean {
    const result = this.#call(command.pop, 0, 0)
    if (result < 0 && errnoName(-result) !== 'ENOENT') throw this.#error('removal', result)
    return result >= 0
  }

  /** Removes the key. A missing key is not an error. */
  remove(): void {
    const result = this.#call(command.remove, this.#key.address, 0)
    if (result < 0 && errnoName(-result) !== 'ENOENT') throw this.#error('removal', result)
  }

  /** Iterates over all keys. Keys that change during the iteration may be skipped or repeated. */
  *keys(): Iterable<Uint32Array> {
    let from = 0
    const log = this.shape.keySize / 4
    // The bound ends the iteration even if the map keeps changing.
    for (let round = 0; round < 2 * this.shape.count; round++) {
      const attr = beginCall().u32(0, this.fd).pointer(8, from).pointer(16, this.#value.address)
      const result = attr.call(command.nextKey, 32)
      if (result < 0) return
      const key = this.#value.words.slice(0, log)
      yield key
      this.#key.words.set(key)
      from = this.#key.address
    }
  }

  /**
   * Iterates over all keys and values in batches (Linux 5.6 or later). A batch is valid until the next batch
   * of this map is read. Entries that change during the iteration may be skipped or repeated. `removes` empties
   * the map on the way.
   */
  *batches(removes = false): Iterable<Batch> {
    const { keySize, valueSize, count: size } = this.shape
    const batchSize = Math.min(batchMax.entries, Math.floor(batchMax.bytes / (keySize + valueSize)))
    // Native memory is never freed, so all readers of the map share these buffers.
    this.#batch ??= {
      keys: arena(keySize * batchSize),
      values: arena(valueSize * batchSize),
      cursor: arena(4096),
    }
    const { keys, values, cursor } = this.#batch
    let next: number | undefined
    for (let round = 0; round < 2 * size; round++) {
      if (next !== undefined) cursor.view.setUint32(0, next, true)
      const attr = beginCall()
        .pointer(0, next === undefined ? 0 : cursor.address)
        .pointer(8, cursor.address)
      attr.pointer(16, keys.address).pointer(24, values.address).u32(32, batchSize).u32(36, this.fd)
      const result = attr.call(removes ? command.takeBatch : command.lookupBatch, 56)
      const isLast = result < 0 && errnoName(-result) === 'ENOENT'
      if (result < 0 && !isLast) throw this.#error('reading', result)
      next = cursor.view.getUint32(0, true)
      yield { keys, values, count: attr.view.getUint32(32, true), isLast }
      if (isLast) return
    }
  }

  /** Copies the entries of `other` whose keys are not in this map. */
  copyFrom(other: BpfMap): void {
    const { keySize, valueSize } = other.shape
    for (const { keys, values, count } of other.batches())
      for (let index = 0; index < count; index++) {
        this.#key.bytes.set(keys.bytes.subarray(index * keySize, (index + 1) * keySize))
        this.#value.bytes.set(values.bytes.subarray(index * valueSize, (index + 1) * valueSize))
        this.update(true)
      }
  }

  /** Maps the contents of an array map into memory. */
  share(): Arena {
    return mapShare(this.fd, this.shape.valueSize * this.shape.count)
  }

  close(): void {
    close(this.fd)
  }

  #call(number: number, key: number, flags: number): number {
    const attr = beginCall().u32(0, this.fd).pointer(8, key).u32(24, flags)
    // The kernel rejects a delete call that has a value pointer.
    if (number !== command.remove) attr.pointer(16, this.#value.address)
    return attr.call(number, 32)
  }

  #error(what: string, result: number): DatapathError {
    return bpfError(`${what} in map ${this.shape.name}`, result)
  }
}

/** Creates a map. @throws DatapathError */
export function createMap(shape: MapShape): BpfMap {
  const attr = beginCall()
    .u32(0, mapTypes[shape.type])
    .u32(4, shape.keySize)
    .u32(8, shape.valueSize)
  attr.u32(12, shape.count).u32(16, mapFlags[shape.type]).text(28, shape.name)
  const fd = attr.call(command.mapCreate, 72)
  if (fd < 0) throw bpfError(`creating map ${shape.name}`, fd)
  return new BpfMap(fd, shape)
}

/**
 * Opens the map with the given id. Returns undefined unless it has one of the given shapes. An LRU map may
 * have any capacity.
 */
export function openMap(id: number, shapes: readonly MapShape[]): BpfMap | undefined {
  const fd = beginCall().u32(0, id).call(command.mapById, 12)
  if (fd < 0) return undefined
  const { view, bytes, buffer } = info(fd, 80)
  const end = bytes.indexOf(0, buffer + 24)
  const name = Buffer.from(bytes.subarray(buffer + 24, end)).toString()
  const shape = shapes.find(
    (candidate) =>
      candidate.name === name &&
      view.getUint32(buffer, true) === mapTypes[candidate.type] &&
      view.getUint32(buffer + 8, true) === candidate.keySize &&
      view.getUint32(buffer + 12, true) === candidate.valueSize &&
      view.getUint32(buffer + 20, true) === mapFlags[candidate.type],
  )
  const count = view.getUint32(buffer + 16, true)
  if (shape !== undefined) return new BpfMap(fd, { ...shape, count })
  close(fd)
  return undefined
}

let codeArena: Arena | undefined
/** The number of attempts to load a program. libbpf uses the same number. */
const loadsMax = 5

/** Loads a tc program and returns its descriptor. @throws DatapathError with the verifier log */
export function loadProgram(
  name: string,
  program: Program,
  maps: Readonly<Record<string, BpfMap>>,
): number {
  codeArena ??= arena(logSize + (1 << 18))
  const code = codeArena.bytes.subarray(logSize + 4096, logSize + 4096 + program.code.length)
  code.set(program.code)
  const view = new DataView(code.buffer, code.byteOffset, code.byteLength)
  for (const { at, map } of program.relocations) {
    const fd = maps[map]?.fd
    if (fd === undefined)
      throw new DatapathError('EINVAL', `program ${name} refers to the missing map ${map}`)
    view.setInt32(at * 8 + 4, fd, true)
  }
  codeArena.bytes.set(Buffer.from(license), logSize)
  const first = loadOnce(name, program, codeArena, 0)
  if (first >= 0) return first
  // The log of a million verifier steps would add nothing useful. EFAULT means too many pending branches.
  if (['E2BIG', 'EFAULT'].includes(errnoName(-first)))
    throw new DatapathError(
      'E2BIG',
      `program ${name} is too complex for the verifier of Linux ${release()}; upgrade MidoNet, or use another kernel`,
    )
  // Retry with a log. Logging costs more than verifying, so the first attempt runs without it.
  const second = loadOnce(name, program, codeArena, 1)
  if (second >= 0) return second
  const log = logText(codeArena)
  const { code: errno, message } = bpfError(`loading program ${name}`, second)
  throw new DatapathError(errno, log === '' ? message : `${message}; verifier log:\n${log}`)
}

/** Loads a program, with BTF if it has global functions. Returns a negative number on failure. */
function loadOnce(name: string, program: Program, memory: Arena, logLevel: number): number {
  const count = program.code.length / 8
  if (!program.functions.some(({ isGlobal }) => isGlobal))
    return load(name, count, memory, logLevel)
  const { types, functions } = describeFunctions(program)
  const attr = beginCall()
  attr.bytes.set(types, attr.buffer)
  attr.pointer(0, attr.address(attr.buffer)).u32(16, types.length)
  const typesFd = attr.call(command.loadTypes, 32)
  if (typesFd < 0) throw bpfError(`loading the BTF of program ${name}`, typesFd)
  const fd = load(name, count, memory, logLevel, { typesFd, functions })
  close(typesFd)
  return fd
}

function load(
  name: string,
  count: number,
  memory: Arena,
  logLevel: number,
  typed?: { readonly typesFd: number; readonly functions: Uint32Array },
): number {
  const attr = beginCall().u32(0, programTypeTc).u32(4, count)
  attr.pointer(8, memory.address + logSize + 4096).pointer(16, memory.address + logSize)
  memory.bytes[0] = 0
  if (logLevel > 0) attr.u32(24, logLevel).u32(28, logSize).pointer(32, memory.address)
  attr.text(48, name)
  if (typed !== undefined) {
    attr.bytes.set(new Uint8Array(typed.functions.buffer), attr.buffer)
    attr.u32(72, typed.typesFd).u32(76, 8).pointer(80, attr.address(attr.buffer))
    attr.u32(88, typed.functions.length / 2)
  }
  // A signal, for example from a profiler, interrupts the verifier.
  for (let attempt = 1; ; attempt++) {
    const fd = attr.call(command.programLoad, 96)
    if (fd >= 0 || errnoName(-fd) !== 'EAGAIN' || attempt === loadsMax) return fd
  }
}

/** Returns the end of the verifier log: the error and the instructions that led to it. */
function logText(memory: Arena): string {
  const end = memory.bytes.indexOf(0)
  const text = Buffer.from(memory.bytes.subarray(0, Math.min(end, logSize)))
    .toString()
    .trimEnd()
  return text.slice(-2000)
}

/**
 * Information about a loaded program. `name` has at most 15 characters. `mapIds` lists the maps in
 * order of first use.
 */
export interface ProgramDetails {
  readonly id: number
  readonly name: string
  readonly mapIds: readonly number[]
}

/** Returns information about the program with this id, or undefined if it no longer exists. */
export function describeProgram(id: number): ProgramDetails | undefined {
  const fd = openProgram(id)
  if (fd === undefined) return undefined
  const details = describeProgramFd(fd)
  close(fd)
  return details
}

/** Returns a descriptor of the program with this id, or undefined if it no longer exists. */
export function openProgram(id: number): number | undefined {
  const fd = beginCall().u32(0, id).call(command.programById, 12)
  return fd < 0 ? undefined : fd
}

/** Returns information about the program with this descriptor. @throws DatapathError */
export function describeProgramFd(fd: number): ProgramDetails {
  const idsMax = 64
  const { bytes, view, buffer } = info(fd, 80, (attr) => {
    attr.u32(attr.buffer + 52, idsMax).pointer(attr.buffer + 56, attr.address(attr.buffer + 512))
  })
  const id = view.getUint32(buffer + 4, true)
  const nameAt = buffer + 64
  const name = Buffer.from(bytes.subarray(nameAt, bytes.indexOf(0, nameAt))).toString()
  const count = Math.min(view.getUint32(buffer + 52, true), idsMax)
  const mapIds = Array.from({ length: count }, (_, index) =>
    view.getUint32(buffer + 512 + 4 * index, true),
  )
  return { id, name, mapIds }
}

function info(fd: number, size: number, prepare?: (attr: Attributes) => void): Attributes {
  const attr = beginCall()
  attr.bytes.fill(0, attr.buffer, attr.buffer + 1024)
  prepare?.(attr)
  attr.u32(0, fd).u32(4, size).pointer(8, attr.address(attr.buffer))
  const result = attr.call(command.infoByFd, 16)
  if (result < 0) throw bpfError('reading information about an eBPF object', result)
  return attr
}

/**
 * Runs a program on a frame `repeat` times, optionally with the start of a struct __sk_buff. Returns its result, the
 * output frame and the mean run time.
 */
export function testRun(
  fd: number,
  frame: Uint8Array,
  repeat = 1,
  context?: Uint8Array,
): { readonly result: number; readonly frame: Uint8Array; readonly ns: number } {
  const attr = beginCall()
  const input = attr.buffer
  const output = attr.buffer + 32_768
  attr.bytes.set(frame, input)
  attr.u32(0, fd).u32(8, frame.length).u32(12, 32_768)
  attr.pointer(16, attr.address(input)).pointer(24, attr.address(output)).u32(32, repeat)
  if (context !== undefined) {
    attr.bytes.set(context, input + frame.length)
    attr.u32(40, context.length).pointer(48, attr.address(input + frame.length))
  }
  const result = attr.call(command.testRun, 80)
  if (result < 0) throw bpfError('running a program', result)
  const size = attr.view.getUint32(12, true)
  return {
    result: attr.view.getUint32(4, true),
    frame: attr.bytes.slice(output, output + size),
    ns: attr.view.getUint32(36, true),
  }
}
