/** This host's identity in the topology: made once, kept in the state directory. */

import { randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { errorMessage } from '../../text/error.ts'

/** The host has no id, and can get none; the message says what to do. */
export class HostIdError extends Error {
  override readonly name = 'HostIdError'
  readonly code: 'INVALID_HOST_ID' | 'UNWRITABLE'

  constructor(code: HostIdError['code'], message: string, options?: ErrorOptions) {
    super(message, options)
    this.code = code
  }
}

const form = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/

/** Reads the id, or makes one. @throws HostIdError */
export function loadHostId(stateDir: string): string {
  const file = fileOf(stateDir)
  const known = read(file)
  if (known === undefined) return makeHostId(stateDir)
  if (form.test(known)) return known
  throw new HostIdError(
    'INVALID_HOST_ID',
    `${file} holds no host id; restore it, or remove it to make this a new host`,
  )
}

function makeHostId(stateDir: string): string {
  const file = fileOf(stateDir)
  const id = randomUUID()
  try {
    makeFolder(stateDir)
    // Written aside and renamed, so that a crash leaves no half of an id.
    writeFileSync(`${file}.new`, `${id}\n`, { mode: 0o600, flush: true })
    renameSync(`${file}.new`, file)
    return id
  } catch (error) {
    const reason = errorMessage(error)
    throw new HostIdError(
      'UNWRITABLE',
      `${stateDir} cannot be written (${reason}); make room, let root write there, or set MIDONET_STATE_DIR`,
      { cause: error },
    )
  }
}

/** With those above it. Node's own way to do so never ends in /proc, which denies that it is there. */
function makeFolder(path: string): void {
  if (existsSync(path)) return
  makeFolder(dirname(path))
  mkdirSync(path, { mode: 0o700 })
}

/** The id that this host has; undefined when it has none yet. @throws HostIdError */
export function knownHostId(stateDir: string): string | undefined {
  return existsSync(fileOf(stateDir)) ? loadHostId(stateDir) : undefined
}

const fileOf = (stateDir: string): string => join(stateDir, 'host-id')

function read(file: string): string | undefined {
  try {
    return readFileSync(file, 'utf8').trim()
  } catch (error) {
    if (error instanceof Error && 'code' in error && error.code === 'ENOENT') return undefined
    throw error
  }
}
