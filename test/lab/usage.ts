/** What a process uses, read from its folder in /proc, and a limit for its memory. */
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { hasCode } from '../../values/error.ts'
import type { Engine } from './engine.ts'

/** USER_HZ, the unit of the times in /proc/PID/stat. */
const tickMs = 10

function fieldOf(text: string, name: string): number {
  return Number(new RegExp(`^${name}:\\s+(\\d+)`, 'm').exec(text)?.[1] ?? 0)
}

/** A thread or a descriptor can end while its folder is read. */
function readAll(folder: string, file = ''): readonly string[] {
  return readdirSync(folder).flatMap((name) => {
    try {
      return readFileSync(`${folder}/${name}${file}`, 'utf8')
    } catch (error) {
      if (hasCode(error, 'ENOENT', 'ESRCH')) return []
      throw error
    }
  })
}

/** A running process. */
export class Usage {
  readonly #folder: string

  constructor(folder: string) {
    this.#folder = folder
  }

  /** Returns the agent of a machine. */
  static ofAgent({ pid }: Pick<Engine, 'pid'>): Usage {
    const root = `/proc/${pid}/root`
    return new Usage(`${root}/proc/${readFileSync(`${root}/run/midonet/agent.pid`, 'utf8').trim()}`)
  }

  /** The CPU time of the threads and of the commands that the process has run. */
  get cpuMs(): number {
    const threads = readAll(`${this.#folder}/task`, '/schedstat')
    const threadNs = threads.reduce((sum, text) => sum + Number.parseInt(text, 10), 0)
    // The fields after the name start with the third. cutime and cstime are the 16th and 17th.
    const fields = readFileSync(`${this.#folder}/stat`, 'utf8').split(') ')[1]?.split(' ') ?? []
    return threadNs / 1e6 + (Number(fields[13]) + Number(fields[14])) * tickMs
  }

  /** Returns the resident memory, its peak, or its part that no file backs. */
  memoryMb(field: 'VmRSS' | 'VmHWM' | 'RssAnon' = 'VmRSS'): number {
    return (fieldOf(readFileSync(`${this.#folder}/status`, 'utf8'), field) * 1024) / 1e6
  }

  /** The kernel's memory for the eBPF maps that the process has open. */
  get mapsMb(): number {
    const maps = readAll(`${this.#folder}/fdinfo`).filter((text) => text.includes('map_id'))
    const sizes = new Map(maps.map((text) => [fieldOf(text, 'map_id'), fieldOf(text, 'memlock')]))
    return [...sizes.values()].reduce((sum, bytes) => sum + bytes, 0) / 1e6
  }

  get writtenMb(): number {
    return fieldOf(readFileSync(`${this.#folder}/io`, 'utf8'), 'write_bytes') / 1e6
  }
}

/** Limits the memory of a machine. That applies to its containers, and to the processes that it starts from now on. */
export function limitMemory(engine: Engine, bytes: number): void {
  const isV1 = existsSync('/sys/fs/cgroup/memory')
  const group = `/sys/fs/cgroup${isV1 ? '/memory' : ''}${engine.cgroup}`
  // A group of version 2 that has subgroups cannot have processes.
  mkdirSync(`${group}/daemons`, { recursive: true })
  if (!isV1) writeFileSync(`${group}/cgroup.subtree_control`, '+memory')
  for (const folder of [group, `${group}/daemons`])
    writeFileSync(`${folder}/${isV1 ? 'memory.limit_in_bytes' : 'memory.max'}`, String(bytes))
  engine.daemonGroup = `${group}/daemons`
}
