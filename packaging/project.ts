/** What all packages are made of. */
import { readFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

/** The working tree, and the folder that it is compiled into. */
export const project = fileURLToPath(new URL('../..', import.meta.url))
export const built = fileURLToPath(new URL('..', import.meta.url))

/** Downloads that all checkouts of a user share. Removing the folder is always safe. */
export const cache = join(process.env.XDG_CACHE_HOME || join(homedir(), '.cache'), 'midonet')

interface About {
  readonly name: string
  readonly version: string
  /** Files of the programs, by their names. */
  readonly bin: Readonly<Record<string, string>>
}

/** What package.json says now. */
export function about(): About {
  return JSON.parse(readFileSync(join(project, 'package.json'), 'utf8'))
}

/** The time that all files get, in seconds since 1970. */
export function sourceDate(): number {
  return Number(process.env.SOURCE_DATE_EPOCH ?? 0)
}
