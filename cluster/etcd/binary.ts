/** The lookup of the etcd server that a managed cluster runs. */

import { execFile } from 'node:child_process'
import { accessSync, constants, realpathSync, statSync } from 'node:fs'
import { delimiter, isAbsolute, join } from 'node:path'
import { promisify } from 'node:util'
import { installedPath } from '../../files/installation.ts'
import { fieldsOf } from '../../values/fields.ts'
import { refuse } from '../error.ts'

/** The folder into which packaging/rootfs.ts puts etcd. One plugin contains the programs of both architectures. */
const shipped = installedPath('libexec', process.arch)

/** The oldest release with learners. */
const oldestMinor = 4
const versionMs = 10_000
const installEtcd =
  'install etcd 3.4 or later on the PATH of the agent, for example with apt install etcd-server'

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

/** The result of the lookup. */
export type EtcdLookup =
  | { readonly program: EtcdProgram; readonly obstacle?: undefined }
  | { readonly program?: undefined; readonly obstacle: string }

let known: EtcdProgram | undefined

/** Returns the etcd of the Debian package or the managed plugin, or else the first one on the PATH. */
export function findEtcd(): string | undefined {
  return [shipped, ...(process.env.PATH ?? '').split(delimiter)]
    .filter((folder) => isAbsolute(folder))
    .map((folder) => join(folder, 'etcd'))
    .find(isProgram)
}

/** Returns the installed etcd, or else why there is none that can be used, with the remedy. */
export async function lookUpEtcd(): Promise<EtcdLookup> {
  const found = findEtcd()
  if (found === undefined) return { obstacle: `etcd is not installed; ${installEtcd}` }
  const path = realpathSync(found)
  const { ino, size, mtimeMs } = statSync(path)
  const id = `${ino}/${size}/${mtimeMs}`
  if (known?.id === id && known.path === path) return { program: known }
  let output: string
  try {
    const options = { env: etcdEnvironment, timeout: versionMs }
    output = (await promisify(execFile)(path, ['--version'], options)).stdout
  } catch (error) {
    const { killed, stderr = '', signal, code } = fieldsOf(error)
    if (killed === true)
      return { obstacle: `${path} --version did not end in time; check the load of this host` }
    const reason = String(stderr).trim().split('\n')[0] || `it ended with ${signal ?? code}`
    return { obstacle: `${path} does not run (${reason.slice(0, 200)}); ${installEtcd}` }
  }
  const [version = 'no version of etcd 3'] = /\b3\.\d+\.\d+/.exec(output) ?? []
  if (minorOf(version) < oldestMinor)
    return { obstacle: `${path} is not suitable, because it reports ${version}; ${installEtcd}` }
  known = { path, id, version }
  return { program: known }
}

/** Returns the installed etcd. @throws ApiError if there is none that can be used */
export async function requireEtcd(): Promise<EtcdProgram> {
  const { program, obstacle } = await lookUpEtcd()
  return program ?? refuse(obstacle)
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
