/**
 * The processes that continue the proxied connections of stopped agents. Each inherits the sockets, accepts no new
 * client, and ends with its last connection. It knows no lists, so each later agent judges its connections through a
 * Unix socket. These lines must therefore work between different versions:
 *
 *   to the agent     open ADMISSION    full HOST-PORT
 *   to the process   denied ADMISSION  gone ADMISSION  stop
 */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { connect, type Socket } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { serialize } from 'node:v8'
import { closeOnExec } from '../../datapath/linux/exec.ts'
import { hasCode, reportedElsewhere, withTimeout } from '../../values/error.ts'
import type { PortCapacity } from './capacity.ts'
import type { Admitted, DetachedConnection, DetachedSocket, Ending } from './relay.ts'

const stopMs = 10_000

/** The input of a process. */
export interface Handed {
  readonly capacity: PortCapacity
  readonly connections: readonly DetachedConnection[]
}

/** A process has not started or has not ended. */
export class HandoverError extends Error {
  override readonly name = 'HandoverError'
  readonly code = 'HANDOVER_FAILED'
}

/** Returns the folder of the processes' sockets. */
export function relayFolderOf(runDir: string): string {
  return join(runDir, 'relays')
}

/** Reads the program of the process. An agent does that at its start, because an upgrade replaces the file. */
export function readRelayProgram(): string {
  return readFileSync(new URL('./relay-process.js', import.meta.url), 'utf8')
}

/** Starts a process, which has the descriptors when this returns. Resolves when it has its input. */
export async function startRelay(folder: string, program: string, handed: Handed): Promise<void> {
  // In ascending order, the new process needs no spare descriptors to move them into place.
  const fds = handed.connections
    .flatMap(({ client, container }) => [client.fd ?? [], container.fd ?? []].flat())
    .sort((a, b) => a - b)
  const places = new Map<number | undefined, number>(fds.map((fd, at) => [fd, 3 + at]))
  const moved = ({ fd, unsent }: DetachedSocket) => ({ fd: places.get(fd), unsent })
  const connections = handed.connections.map((connection) => ({
    ...connection,
    client: moved(connection.client),
    container: moved(connection.container),
  }))
  mkdirSync(folder, { recursive: true, mode: 0o700 })
  const socketPath = join(folder, process.hrtime.bigint().toString(36).padStart(13, '0'))
  closeOnExec()
  // The link still leads to this Node.js if an upgrade has deleted its file.
  const child = spawn('/proc/self/exe', ['--input-type=module', '-e', program, socketPath], {
    cwd: '/',
    env: {},
    detached: true,
    stdio: ['pipe', 'pipe', 'pipe', ...fds],
  })
  child.unref()
  await once(child, 'spawn')
  const { stdin, stdout, stderr } = child as ChildProcessWithoutNullStreams
  // The process moves no data before the next agent can find it.
  const failure = await Promise.race([once(stdout, 'data').then(() => undefined), text(stderr)])
  for (const output of [stdout, stderr]) output.destroy()
  if (failure !== undefined)
    throw new HandoverError(`the process has failed: ${failure.trim().slice(-500)}`)
  await pipeline([serialize({ ...handed, connections })], stdin)
}

/** The connections of one process. */
export class RemoteRelay implements Admitted {
  readonly admissions = new Set<string>()
  readonly #socket: Socket
  /** Resolves when the process has ended, or after `close`. */
  readonly closed: Promise<unknown>

  constructor(socket: Socket) {
    this.#socket = socket.on('error', reportedElsewhere)
    this.closed = new Promise((resolve) => socket.on('close', resolve))
  }

  /** Reports each admission after it has been added, and each host port that has lost a connection for lack of room. */
  follow(onOpen: (admission: string) => void, onFull: (port: number) => void): void {
    const lines = createInterface(this.#socket).on('error', reportedElsewhere)
    lines.on('line', (line) => {
      const [verb, ...words] = line.split(' ')
      if (verb === 'full') onFull(Number(words[0]))
      if (verb !== 'open') return
      this.admissions.add(words.join(' '))
      onOpen(words.join(' '))
    })
  }

  end(admission: string, ending: Ending): void {
    this.admissions.delete(admission)
    this.#socket.write(`${ending} ${admission}\n`)
  }

  /** Resets all connections, and waits for the end of the process. @throws HandoverError */
  async stop(): Promise<void> {
    this.#socket.resume().write('stop\n')
    const late = () => new HandoverError('a process named midonet-relay does not end; kill it')
    await withTimeout(stopMs, this.closed, late).finally(() => this.close())
  }

  close(): void {
    this.#socket.destroy()
  }
}

/** Returns the paths of the processes' sockets, the newest first. */
export function listRelays(folder: string): readonly string[] {
  try {
    const names = readdirSync(folder).sort().reverse()
    return names.map((name) => join(folder, name))
  } catch (error) {
    if (hasCode(error, 'ENOENT')) return []
    throw error
  }
}

/** Connects to a process. Returns undefined, and removes its socket, if it has ended. */
export async function openRelay(socketPath: string): Promise<RemoteRelay | undefined> {
  const socket = connect(socketPath)
  try {
    await once(socket, 'connect')
    return new RemoteRelay(socket)
  } catch (error) {
    if (!hasCode(error, 'ENOENT', 'ECONNREFUSED')) throw error
    rmSync(socketPath, { force: true })
    return undefined
  }
}

/** Ends all processes. @throws HandoverError */
export async function stopRelays(folder: string): Promise<void> {
  for (const socketPath of listRelays(folder)) await (await openRelay(socketPath))?.stop()
  rmSync(folder, { recursive: true, force: true })
}
