/** The files of this installation. The code runs from folders of different depths: bundled, or as compiled. */
import { existsSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

/** Returns the path of a file below the folder that has package.json. */
export function installedPath(...parts: readonly string[]): string {
  let folder = import.meta.dirname
  while (folder !== dirname(folder) && !existsSync(join(folder, 'package.json')))
    folder = dirname(folder)
  return join(folder, ...parts)
}

/** Reads the product version. */
export function readVersion(): string {
  return JSON.parse(readFileSync(installedPath('package.json'), 'utf8')).version
}
