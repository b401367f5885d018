/** Paths and metadata of the project, shared by all package builds. */
import { readFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

/** The root of the working tree. */
export const project = fileURLToPath(new URL('../..', import.meta.url))
/** The folder with the compiled code. */
export const built = fileURLToPath(new URL('..', import.meta.url))

/** The folder with the programs that the packages run. */
export const bundled = join(built, 'bundle')
/** Downloads that all checkouts of a user share. Removing the folder is always safe. */
export const cache = join(process.env.XDG_CACHE_HOME || join(homedir(), '.cache'), 'midonet')

interface About {
  readonly name: string
  readonly version: string
  /** The entry point of each command. */
  readonly bin: Readonly<Record<string, string>>
  /** The packages with native code, which are installed beside the bundle. */
  readonly dependencies: Readonly<Record<string, string>>
}

/** Reads the current package.json. */
export function about(): About {
  return JSON.parse(readFileSync(join(project, 'package.json'), 'utf8'))
}

/** Returns the timestamp for all packaged files, in seconds since 1970. Debian rejects dates near 1970. */
export function sourceDate(): number {
  return Number(process.env.SOURCE_DATE_EPOCH ?? Date.UTC(2026, 0, 1) / 1000)
}
