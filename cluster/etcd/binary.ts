/** The lookup of the etcd server that a managed cluster runs. */
import { execFile } from 'node:child_process'
import { accessSync, constants, realpathSync, statSync } from 'node:fs'
import { delimiter, isAbsolute, join } from 'node:path'
import { promisify } from 'node:util'

/** The folder into which packaging/rootfs.ts puts etcd. One plugin contains the programs of both architectures. */
const shipped = join(import.meta.dirname, '../../../libexec', process.arch)

/** The oldest release with learners. */
const oldestMinor = 4

/** etcd also reads its options from the environment. Release 3.4 starts on arm64 only with this variable. */
export const etcdEnvironment = process.arch === 'arm64' ? { ETCD_UNSUPPORTED_ARCH: 'arm64' } : {}

/** An installed etcd. */
export interface EtcdProgram {
  /** Without symbolic links. */
  readonly path: string
  /** Changes when the file is replaced. */
  readonly id: string
  /** For example `3.5.30`. */
  readonly version: string
}

let known: EtcdProgram | undefined

/** Returns the etcd of the Debian package or the managed plugin, or else the first one on the PATH. */
export function findEtcd(): string | undefined {
  return [shipped, ...(process.env.PATH ?? '').split(delimiter)]
    .filter((folder) => isAbsolute(folder))
    .map((folder) => join(folder, 'etcd'))
    .find(isProgram)
}

/** Returns the installed etcd, or undefined if it is missing, does not run or is too old. */
export async function installedProgram(): Promise<EtcdProgram | undefined> {
  const found = findEtcd()
  if (found === undefined) return undefined
  const path = realpathSync(found)
  const { ino, size, mtimeMs } = statSync(path)
  const id = `${ino}/${size}/${mtimeMs}`
  if (known?.id === id && known.path === path) return known
  const run = promisify(execFile)(path, ['--version'], { env: etcdEnvironment, timeout: 10_000 })
  const [version = ''] =
    /\b3\.\d+\.\d+/.exec((await run.catch(() => undefined))?.stdout ?? '') ?? []
  known = minorOf(version) >= oldestMinor ? { path, id, version } : undefined
  return known
}

/** Returns the minor number in a version text of etcd 3. */
export function minorOf(version: string): number {
  return Number(/\b3\.(\d+)\.\d/.exec(version)?.[1] ?? 0)
}

function isProgram(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    return statSync(path).isFile()
  } catch {
    return false
  }
}
