/**
 * The program loader. Verification can take more than a second on a busy host. The loader therefore reuses
 * identical programs that a previous agent left, and loads the tunnel program only when a tunnel port needs
 * it.
 */
import { createHash } from 'node:crypto'
import { existsSync } from 'node:fs'
import { DatapathError } from '../datapath.ts'
import { close, setLimit } from '../linux/syscall.ts'
import type { ExistingPort } from './adopt.ts'
import { Assembler, type Extensions, fp, type Program, r0, r1, u32 } from './assembler.ts'
import { type Loaded, programName } from './attach.ts'
import { describeProgramFd, loadProgram, openProgram } from './bpf.ts'
import type { Maps } from './maps.ts'
import { executeProgram, portProgram } from './program.ts'

const resourceMemlock = 8 // RLIMIT_MEMLOCK (asm-generic/resource.h)

/** Lifts the locked-memory limit, which covers maps before Linux 5.11. If that fails, map creation reports it. */
export function raiseMemoryLimit(): void {
  setLimit(resourceMemlock, Number.POSITIVE_INFINITY)
}

/** The programs of one datapath. Each is loaded on first use. */
export class Programs {
  readonly #name: string
  readonly #maps: Maps['byName']
  /** The ids of the attached programs that use the same maps. */
  readonly #running: readonly number[]
  readonly #loaded = new Map<string, Loaded>()
  readonly #hasTypes: boolean

  /** `name` is the name of the datapath. `hasTypes` is whether the kernel accepts BTF (see btf.ts). */
  constructor(
    name: string,
    { byName }: Maps,
    existing: readonly Pick<ExistingPort, 'programId' | 'usesAdoptedMaps'>[] = [],
    hasTypes = existsSync('/sys/kernel/btf/vmlinux'),
  ) {
    this.#hasTypes = hasTypes
    this.#name = name
    this.#maps = byName
    const attached = existing.flatMap(({ usesAdoptedMaps, programId }) =>
      usesAdoptedMaps ? [programId] : [],
    )
    this.#running = [...new Set(attached)]
  }

  /** Whether a packet can have several passes. */
  get recirculates(): boolean {
    return this.#hasTypes
  }

  /** Whether the programs run `flood` slots. */
  get floods(): boolean {
    return this.#hasTypes
  }

  /** Whether the programs check TLS server names. */
  get checksNames(): boolean {
    return this.#hasTypes
  }

  /** The program for ordinary vports. @throws DatapathError with the verifier log */
  get port(): Loaded {
    return this.#get('port', () => this.#loadPort(false))
  }

  /** The program for tunnel vports. @throws DatapathError with the verifier log */
  get tunnel(): Loaded {
    return this.#get('tun', () => this.#loadPort(true))
  }

  /** The program for packets that the agent sends. @throws DatapathError with the verifier log */
  get execute(): Loaded {
    return this.#get('exec', () => this.#load(executeProgram(this.floods)))
  }

  close(): void {
    for (const { fd } of this.#loaded.values()) close(fd)
    this.#loaded.clear()
  }

  #get(name: string, load: () => Loaded): Loaded {
    const cached = this.#loaded.get(name)
    if (cached !== undefined) return cached
    const loaded = load()
    this.#loaded.set(name, loaded)
    return loaded
  }

  #loadPort(isTunnel: boolean): Loaded {
    const hasTypes = this.#hasTypes
    return this.#load(portProgram({ isTunnel, hasTypes, extensions: findExtensions() }))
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

/** Returns a hash that identifies the program's code and the maps that it uses. */
function hashOf({ code, relocations }: Program): string {
  return createHash('sha256').update(code).update(JSON.stringify(relocations)).digest('hex')
}

/** Asks the kernel, because distributions backport features, and each architecture's compiler gets them separately. */
function findExtensions(): Extensions {
  return {
    fetch: accepts((a) => {
      a.store(u32, fp, -4, 0)
      a.pointAt(r1, -4)
      return a.increment(r0, r1)
    }),
    mayGoto: accepts((a) => {
      a.mov(r0, 0)
      a.mayGoto('end')
      a.mov(r0, 1)
      return a.label('end')
    }),
  }
}

function accepts(emit: (a: Assembler) => Assembler): boolean {
  const a = emit(new Assembler({ fetch: true, mayGoto: true }))
  a.exit()
  try {
    close(loadProgram('midonet_probe', { ...a.finish(), functions: [] }, {}))
    return true
  } catch (error) {
    // The verifier rejects an unknown instruction with EINVAL, and a compiler with ENOTSUPP.
    if (error instanceof DatapathError && ['EINVAL', 'ENOTSUPP'].includes(error.code)) return false
    throw error
  }
}
