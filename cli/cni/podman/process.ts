/** The Podman process that has started this plugin through netavark. Its open files show where its database is. */
import { readdirSync, readFileSync, readlinkSync } from 'node:fs'
import { hasCode } from '../../../values/error.ts'

/** netavark and Podman, each of which may have a wrapper. */
const ancestorsMax = 4

/** A running Podman. */
export interface Podman {
  readonly database: string
  readonly args: readonly string[]
}

/** Returns undefined if no caller has the database open, as with the Bolt database of an old installation. */
export function findPodman(proc = '/proc'): Podman | undefined {
  let pid = 'self'
  for (let depth = 0; depth < ancestorsMax; depth++) {
    pid = /^PPid:\s*(\d+)$/m.exec(readFileSync(`${proc}/${pid}/status`, 'utf8'))?.[1] ?? '0'
    if (pid === '0') return undefined
    // A deleted database must fail the read, instead of counting as absent.
    const database = openFiles(`${proc}/${pid}`).find((file) =>
      /\/db\.sql( \(deleted\))?$/.test(file),
    )
    if (database !== undefined)
      return { database, args: readFileSync(`${proc}/${pid}/cmdline`, 'utf8').split('\0') }
  }
  return undefined
}

function openFiles(folder: string): readonly string[] {
  return readdirSync(`${folder}/fd`).flatMap((fd) => {
    try {
      return readlinkSync(`${folder}/fd/${fd}`)
    } catch (error) {
      // The process has closed the file meanwhile.
      if (hasCode(error, 'ENOENT')) return []
      throw error
    }
  })
}
