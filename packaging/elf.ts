/** Inspection and stripping of ELF files with binutils. */
import { readFileSync } from 'node:fs'
import { run } from './command.ts'

/** The plain package binutils strips only the programs of the build host's architecture. */
const options = { remedy: 'the build needs: apt-get install binutils-multiarch' }

/** The properties of an ELF file that packaging needs. */
export interface Elf {
  /** Names such as `libc.so.6`, in the file's order (DT_NEEDED). */
  readonly needed: readonly string[]
  /** Absolute path of the dynamic loader (PT_INTERP). */
  readonly interpreter: string | undefined
}

/** Returns whether a file is an ELF file. */
export function isElf(file: string): boolean {
  return readFileSync(file).toString('latin1', 0, 4) === '\x7fELF'
}

/** Inspects an ELF file. @throws PackagingError */
export function readElf(file: string): Elf {
  const text = run('readelf', ['--wide', '--dynamic', '--program-headers', file], options)
  return {
    needed: text.match(/(?<=Shared library: \[).*(?=\])/g) ?? [],
    interpreter: /program interpreter: (.*)\]/.exec(text)?.[1],
  }
}

/** Copies an ELF file without its symbols and debugging information. @throws PackagingError */
export function stripElf(from: string, to: string): void {
  run('strip', ['--strip-all', '-o', to, from], options)
}
