/** The host id, which is generated once and stored in the state directory. */

import { randomUUID } from 'node:crypto'
import { existsSync, mkdirSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { readIfExists, writeAtomic } from '../../files/file.ts'
import { errorMessage } from '../../values/error.ts'

/** The host id is invalid or cannot be stored. */
export class HostIdError extends Error {
  override readonly name = 'HostIdError'
  readonly code: 'INVALID_HOST_ID' | 'UNWRITABLE'

  constructor(code: HostIdError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

const form = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/

/** Reads the host id, or generates one. @throws HostIdError */
export function loadHostId(stateDir: string): string {
  const file = fileOf(stateDir)
  const known = readIfExists(file)?.trim()
  if (known === undefined) return saveHostId(stateDir, randomUUID())
  if (form.test(known)) return known
  throw new HostIdError(
    'INVALID_HOST_ID',
    `${file} does not contain a valid host id; restore the file, or delete it to register as a new host`,
  )
}

/** Stores the host id and returns it. @throws HostIdError */
export function saveHostId(stateDir: string, id: string): string {
  const file = fileOf(stateDir)
  if (!form.test(id)) throw new HostIdError('INVALID_HOST_ID', `${id} is not a valid host id`)
  try {
    makeFolder(stateDir)
    writeAtomic(file, `${id}\n`, { mode: 0o600, flush: true })
    return id
  } catch (error) {
    const reason = errorMessage(error)
    throw new HostIdError(
      'UNWRITABLE',
      `cannot write to ${stateDir} (${reason}); free disk space, fix the permissions, or set MIDONET_STATE_DIR`,
      { cause: error },
    )
  }
}

/** Creates a directory and its parents. The `recursive` option of Node.js loops forever under /proc. */
function makeFolder(path: string): void {
  if (existsSync(path)) return
  makeFolder(dirname(path))
  mkdirSync(path, { mode: 0o700 })
}

/** Returns the host id, or undefined if none has been generated. @throws HostIdError */
export function knownHostId(stateDir: string): string | undefined {
  return existsSync(fileOf(stateDir)) ? loadHostId(stateDir) : undefined
}

const fileOf = (stateDir: string): string => join(stateDir, 'host-id')
