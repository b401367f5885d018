/** Validation of the path of the Docker API proxy's socket. */
import { existsSync, readlinkSync, realpathSync, statSync } from 'node:fs'
import { basename, dirname, join, resolve } from 'node:path'
import { type Settings, SettingsError } from '../core/settings.ts'

/** A socket address has 107 bytes, and the socket is first bound in a subdirectory. */
const pathBytesMax = 90
/** The kernel's limit on the symbolic links in a path. */
const linksMax = 40

type Sockets = Pick<
  Settings,
  'dockerProxySocket' | 'dockerSocket' | 'pluginSocket' | 'managedSocket' | 'runDir'
>

/** Checks the setting `dockerProxySocket` against the file system and the other sockets. @throws SettingsError */
export function checkProxySocket(settings: Sockets): void {
  const path = settings.dockerProxySocket
  const problem = path === undefined ? undefined : findProblem(path, settings)
  if (problem === undefined) return
  const example = `${settings.managedSocket === undefined ? '' : '/host'}/run/midonet-proxy/docker.sock`
  throw new SettingsError(
    `setting dockerProxySocket (MIDONET_DOCKER_PROXY_SOCKET): ${path} ${problem} such as ${example}`,
  )
}

function findProblem(path: string, settings: Sockets): string | undefined {
  const real = resolveLinks(path)
  if (settings.managedSocket !== undefined && !/^\/host\/(run|var\/lib)\//.test(resolve(path)))
    return 'is not visible outside the plugin; use a path below /host/run or /host/var/lib,'
  if (real === resolveLinks(settings.dockerSocket))
    return 'is the socket of Docker, to which the proxy connects; use another path'
  const taken = [settings.pluginSocket, join(settings.runDir, 'agent.sock')]
  if (taken.map(resolveLinks).includes(real))
    return 'is another socket of the agent; use another path'
  if (Buffer.byteLength(path) > pathBytesMax)
    return `is longer than ${pathBytesMax} bytes; use a shorter path`
  if (path.endsWith('/') || isDirectory(path))
    return 'is a directory; remove it if Docker created it for a bind mount, or name a socket file'
  // The agent creates the last directory, because a reboot empties /run.
  const parent = dirname(dirname(path))
  if (!isDirectory(parent))
    return `is below ${parent}, which is not an existing directory; create it, or use a path`
  return undefined
}

function isDirectory(path: string): boolean {
  return existsSync(path) && statSync(path).isDirectory()
}

/** Resolves the symbolic links in a path whose file may not exist, such as the socket of a stopped Docker. */
function resolveLinks(path: string): string {
  let current = resolve(path)
  try {
    for (let count = 0; count < linksMax; count++) {
      current = join(realpathSync(dirname(current)), basename(current))
      current = resolve(dirname(current), readlinkSync(current))
    }
  } catch {
    // The file is missing or is not a link.
  }
  return current
}
