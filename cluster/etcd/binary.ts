/** The lookup of the etcd server that a managed cluster runs. */
import { accessSync, constants, statSync } from 'node:fs'
import { delimiter, isAbsolute, join } from 'node:path'

/** The folder into which packaging/rootfs.ts puts etcd. One plugin contains the programs of both architectures. */
const shipped = join(import.meta.dirname, '../../../libexec', process.arch)

/** Returns the etcd of the Debian package or the managed plugin, or else the first one on the PATH. */
export function findEtcd(): string | undefined {
  return [shipped, ...(process.env.PATH ?? '').split(delimiter)]
    .filter((folder) => isAbsolute(folder))
    .map((folder) => join(folder, 'etcd'))
    .find(isProgram)
}

function isProgram(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    return statSync(path).isFile()
  } catch {
    return false
  }
}
