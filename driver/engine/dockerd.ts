/** The process of dockerd and its files, in their usual places and in those of Ubuntu's snap. */
import { existsSync, statSync } from 'node:fs'
import { constants } from 'node:os'
import { basename, dirname, join } from 'node:path'
import { SystemCallError } from '../../datapath/linux/syscall.ts'
import { readIfExists } from '../../files/file.ts'

const snap = {
  pidFile: 'snap.docker/docker.pid',
  sandboxes: '/run/snap.docker/netns',
  settings: '/var/snap/docker/current/config/daemon.json',
} as const

/** The folders in which dockerd mounts the namespaces of containers, unless it has another `--exec-root`. */
export const usualSandboxFolders: readonly string[] = ['/var/run/docker/netns', snap.sandboxes]

/** The pid file of one run of dockerd, which writes it once, before it starts any container. */
export interface PidFile {
  readonly path: string
  /** The Unix time of the run's start, in milliseconds. */
  readonly startedMs: number
}

/** Returns the newest pid file, because a killed dockerd leaves its own behind. Throws if one cannot be read. */
export function findPidFile(dockerSocket: string): PidFile | undefined {
  return ['docker.pid', snap.pidFile]
    .flatMap((name) => {
      const path = join(dirname(dockerSocket), name)
      const startedMs = statSync(path, { throwIfNoEntry: false })?.mtimeMs
      return startedMs === undefined ? [] : { path, startedMs }
    })
    .sort((a, b) => b.startedMs - a.startedMs)[0]
}

/** Returns the process that a pid file names, if it is dockerd. Throws if a file cannot be read. */
export function findDockerd(
  pidFile: string,
  proc = '/proc',
): { readonly pid: number; readonly flags: readonly string[] } | undefined {
  const pid = Number(readIfExists(pidFile) ?? 0)
  const [program = '', ...flags] = (readIfExists(`${proc}/${pid}/cmdline`) ?? '').split('\0')
  return basename(program).startsWith('dockerd') ? { pid, flags } : undefined
}

/** Returns the file of settings that dockerd reads if the administrator has given it no other. */
export function usualSettingsFile(): string {
  return existsSync(snap.settings) ? snap.settings : '/etc/docker/daemon.json'
}

/**
 * Returns the path by which a process of the host opens a container's namespace. The snap has its own mounts, so the
 * host sees only an empty file, which would look like the namespace of a removed container.
 * @throws SystemCallError code `EACCES` while the snap's dockerd does not run
 */
export function reachSandbox(sandbox: string): string {
  if (dirname(sandbox) !== snap.sandboxes) return sandbox
  const dockerd = findDockerd(join('/run', snap.pidFile))
  if (dockerd !== undefined) return `/proc/${dockerd.pid}/root${sandbox}`
  throw new SystemCallError(`open ${sandbox} without dockerd`, constants.errno.EACCES)
}
