/**
 * Access to the agent for the group of Docker's socket. Its members can start a privileged container, so they gain
 * nothing. That is not true of a rootless engine, or of one with an authorization plugin.
 */
import { chmodSync, chownSync, mkdirSync, statSync } from 'node:fs'
import type { Core, Feature } from '../core/core.ts'
import type { Settings } from '../core/settings.ts'
import { dockerProblem } from '../driver/engine/mirror.ts'
import { jobSocketFolder } from '../names/job.ts'
import { idle } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onEvent } from '../runtime/trigger.ts'
import { apiSocketOf } from './paths.ts'

const groupWrite = 0o020
const limits = {
  /** The interval of the checks for Docker's socket. A CI runner may start right after Docker. */
  absentMs: 1_000,
  /** The interval of the checks for a socket that was recreated or given to another group. */
  checkMs: 5_000,
} as const

/** Gives the API socket and the jobs' directory that group. While Docker is down, its last answer holds. */
export function startGroupAccess(
  scope: Scope,
  { settings, docker }: Pick<Core, 'settings' | 'docker'>,
): Feature {
  /** Identifies the state of Docker's socket for which `group` holds. */
  let checked = ''
  let group: number | undefined
  const check = async () => {
    if (settings.groupAccess === 'off') return idle
    const socket = statSync(settings.dockerSocket, { throwIfNoEntry: false })
    if (socket === undefined) return limits.absentMs
    const state = `${socket.ino} ${socket.ctimeMs}`
    if (state === checked) return limits.checkMs
    checked = state
    const isShared = socket.uid === 0 && (socket.mode & groupWrite) !== 0
    group = isShared && !(await docker.client.hasAuthorization()) ? socket.gid : undefined
    return limits.checkMs
  }
  scope.loop({
    name: 'group-access',
    triggers: [
      // A socket of systemd outlives a restart of Docker, and a reload can add a plugin too.
      onEvent(docker.events, ({ type }) => {
        if (type === 'any') checked = ''
        return type === 'any'
      }),
    ],
    hasCooldown: false,
    retry: { firstMs: 250, mostMs: limits.absentMs },
    problem: dockerProblem,
    async pass() {
      try {
        return await check()
      } catch (error) {
        // A plugin may deny this very request.
        group = undefined
        checked = ''
        throw error
      } finally {
        admit(settings, group)
      }
    },
  })
  return {}
}

function admit(settings: Settings, group: number | undefined): void {
  const folder = jobSocketFolder(settings.runDir)
  if (group !== undefined) {
    mkdirSync(folder, { recursive: true, mode: 0o700 })
    // The agent's umask may have closed the directory. Each file in it has its own mode.
    const { mode } = statSync(settings.runDir)
    if ((mode & 0o011) !== 0o011) chmodSync(settings.runDir, mode | 0o011)
  }
  // With the sticky bit, a user cannot remove the socket of another's job.
  setAccess(folder, group, group === undefined ? 0o700 : 0o1770)
  setAccess(apiSocketOf(settings), group, group === undefined ? 0o600 : 0o660)
}

function setAccess(path: string, group: number | undefined, mode: number): void {
  const stats = statSync(path, { throwIfNoEntry: false })
  if (stats === undefined) return
  if (group !== undefined && stats.gid !== group) chownSync(path, stats.uid, group)
  if ((stats.mode & 0o7777) !== mode) chmodSync(path, mode)
}
