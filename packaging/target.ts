/** The supported architectures. */
import { PackagingError } from './error.ts'

/** An architecture, with its name in each naming scheme. */
export interface Target {
  /** Debian's and Docker's name. */
  readonly name: 'amd64' | 'arm64'
  /** Node's and npm's name. */
  readonly node: 'x64' | 'arm64'
  /** Debian's multiarch library folder. */
  readonly triplet: string
}

/** All architectures that packages are built for. */
export const targets: readonly Target[] = [
  { name: 'amd64', node: 'x64', triplet: 'x86_64-linux-gnu' },
  { name: 'arm64', node: 'arm64', triplet: 'aarch64-linux-gnu' },
]

/** Returns the architecture of the build host. @throws PackagingError code `INVALID` */
export function nativeTarget(): Target {
  return findTarget(process.arch)
}

/** Finds an architecture by any of its names. @throws PackagingError code `INVALID` */
export function findTarget(name: string): Target {
  const target = targets.find((target) => target.name === name || target.node === name)
  if (target !== undefined) return target
  const known = targets.map((target) => target.name).join(', ')
  throw new PackagingError('INVALID', `unsupported architecture ${name}; use one of ${known}`)
}
