/** Inspection and stripping of ELF files with binutils. */
import { readFileSync } from 'node:fs'
import { run } from './command.ts'

/** The plain package binutils strips only the programs of the build host's architecture. */
const options = { remedy: 'the build needs: apt-get install binutils-multiarch' }

/** The C library of the oldest supported system, Ubuntu 22.04. */
const oldestGlibc = '2.35'

const byVersion = (a: string, b: string) => a.localeCompare(b, 'en', { numeric: true })

/** Returns whether a supported system lacks a version of glibc. */
export function isTooNew(glibc: string): boolean {
  return byVersion(glibc, oldestGlibc) > 0
}

/** Returns the oldest glibc that has all symbols of the ELF files among `files`. @throws PackagingError */
export function glibcOf(files: readonly string[]): string {
  const text = run('readelf', ['--wide', '--version-info', ...files.filter(isElf)], options)
  // Packed relocations have a named version instead of the number of the release that introduced them.
  const needs = text.replaceAll('GLIBC_ABI_DT_RELR', 'GLIBC_2.36').match(/(?<=Name: GLIBC_)[\d.]+/g)
  return needs?.toSorted(byVersion).at(-1) ?? '2'
}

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
