/**
 * Loads the programs. The verifier takes its time, a second and more on a busy machine: programs that
 * an agent before has left are used again when they are the same, and that of tunnels is loaded when
 * there is one.
 */
import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { DatapathError, passesMax } from '../datapath.ts'
import { close, setLimit } from '../linux/syscall.ts'
import type { Left } from './adopt.ts'
import type { Program } from './assembler.ts'
import { type Loaded, programName } from './attach.ts'
import { describeProgramFd, loadProgram, openProgram } from './bpf.ts'
import type { Maps } from './maps.ts'
import { executeProgram, portProgram } from './program.ts'

const resourceMemlock = 8 // asm-generic/resource.h: RLIMIT_MEMLOCK

/** Before 5.11 the kernel counts maps as locked memory. Where that may not be raised, maps say so. */
export function raiseMemoryLimit(): void {
  setLimit(resourceMemlock, Number.POSITIVE_INFINITY)
}

/** The programs of one datapath; each is there when it is asked for. */
export class Programs {
  readonly #name: string
  readonly #maps: Maps['byName']
  /** Numbers of those that run already, with the same maps. */
  readonly #running: readonly number[]
  readonly #loaded = new Map<string, Loaded>()
  readonly #hasTypes: boolean
  #recirculates: boolean | undefined

  /** `name` is the datapath's; `hasTypes` says whether the kernel takes the types of functions (btf.ts). */
  constructor(
    name: string,
    { byName }: Maps,
    left: Left['ports'] = [],
    hasTypes = existsSync('/sys/kernel/btf/vmlinux'),
  ) {
    this.#hasTypes = hasTypes
    this.#name = name
    this.#maps = byName
    const isRunning = left.flatMap(({ isOurs, programId }) => (isOurs ? [programId] : []))
    this.#running = [...new Set(isRunning)]
  }

  /**
   * Whether a packet may have more than one pass. Without types the verifier checks each, and an old one gives
   * up; the largest program tells. @throws DatapathError with the verifier's words
   */
  get recirculates(): boolean {
    try {
      if (!this.#hasTypes && this.#recirculates === undefined)
        this.#get('tun', () => this.#loadPort(true, passesMax))
      this.#recirculates ??= true
    } catch (error) {
      if (!(error instanceof DatapathError) || error.code !== 'E2BIG') throw error
      this.#recirculates = false
    }
    return this.#recirculates
  }

  /** @throws DatapathError with the verifier's words */
  get port(): Loaded {
    const passes = this.recirculates ? passesMax : 1
    return this.#get('port', () => this.#loadPort(false, passes))
  }

  /** The port program of tunnel vports. @throws DatapathError with the verifier's words */
  get tunnel(): Loaded {
    const passes = this.recirculates ? passesMax : 1
    return this.#get('tun', () => this.#loadPort(true, passes))
  }

  /** @throws DatapathError with the verifier's words */
  get execute(): Loaded {
    return this.#get('exec', () => this.#load(executeProgram()))
  }

  close(): void {
    for (const { fd } of this.#loaded.values()) close(fd)
    this.#loaded.clear()
  }

  #get(name: string, load: () => Loaded): Loaded {
    const known = this.#loaded.get(name)
    if (known !== undefined) return known
    const loaded = load()
    this.#loaded.set(name, loaded)
    return loaded
  }

  #loadPort(isTunnel: boolean, passes: number): Loaded {
    try {
      return this.#load(portProgram({ coarseClock: true, isTunnel, passes }))
    } catch (error) {
      // Kernels before 5.11 do not know the cheap clock.
      if (!(error instanceof DatapathError) || !/(unknown|invalid) func/.test(error.message))
        throw error
      return this.#load(portProgram({ coarseClock: false, isTunnel, passes }))
    }
  }

  #load(program: Program): Loaded {
    const name = programName(this.#name, hashOf(program))
    for (const id of this.#running) {
      const fd = openProgram(id)
      if (fd === undefined) continue
      if (describeProgramFd(fd).name === name) return { fd, id }
      close(fd)
    }
    const functions = this.#hasTypes ? program.functions : []
    const fd = loadProgram(name, { ...program, functions }, this.#maps)
    return { fd, id: describeProgramFd(fd).id }
  }
}

/** Tells what a program does. */
function hashOf({ code, relocations }: Program): string {
  return createHash('sha256').update(code).update(JSON.stringify(relocations)).digest('hex')
}
