/** The check of the Docker engine, which recognizes the kinds that MidoNet cannot serve. */
import { existsSync } from 'node:fs'
import { homedir } from 'node:os'
import { readSettings } from '../../core/settings.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import { requestJson } from '../json-request.ts'
import type { CheckResult } from './doctor-finding.ts'

const timeoutMs = 5_000

interface DockerInfo {
  readonly ServerVersion?: string
  readonly OperatingSystem?: string
  readonly SecurityOptions?: readonly string[] | null
  readonly DefaultRuntime?: string
  readonly Runtimes?: Readonly<Record<string, { readonly path?: string }>> | null
}

const unsupported = {
  desktop:
    'Docker Desktop is not supported, because its engine runs in a virtual machine that the agent cannot reach; ' +
    'install Docker Engine on a Linux host, or in a virtual machine of your own',
  rootless:
    'rootless Docker is not supported, because its networks are in a user namespace without access to eBPF; ' +
    "use the system's Docker with: docker context use default",
} as const

/** Returns the kind of a user's own engine, which has its socket elsewhere. */
function findUserEngine(): keyof typeof unsupported | undefined {
  const sockets = ['desktop', 'run'].map((folder) => `${homedir()}/.docker/${folder}/docker.sock`)
  if (sockets.some((path) => existsSync(path))) return 'desktop'
  const { XDG_RUNTIME_DIR, SUDO_UID } = process.env
  const folder = SUDO_UID === undefined ? XDG_RUNTIME_DIR : `/run/user/${SUDO_UID}`
  return folder !== undefined && existsSync(`${folder}/docker.sock`) ? 'rootless' : undefined
}

/** Asks the engine for its version and kind. */
export async function checkDocker(): Promise<CheckResult> {
  const { dockerSocket, pluginSocket } = readSettings(process.env)
  try {
    const { value } = await requestJson({ socketPath: dockerSocket, path: '/info', timeoutMs })
    return judge(value as DockerInfo, pluginSocket.replace(/^.*\/|\.sock$/g, ''))
  } catch (error) {
    if (hasCode(error, 'EACCES'))
      return { state: 'not tried', detail: `this user may not open ${dockerSocket}` }
    const other = findUserEngine()
    if (other !== undefined) return { state: 'problem', detail: unsupported[other] }
    if (hasCode(error, 'ENOENT'))
      return { state: 'not tried', detail: `the Docker socket ${dockerSocket} does not exist` }
    return {
      state: 'problem',
      detail: `Docker is not responding at ${dockerSocket}: ${errorMessage(error)}; check Docker's log`,
    }
  }
}

function judge(info: DockerInfo, driver: string): CheckResult {
  const { ServerVersion: version = '', DefaultRuntime: runtime = '' } = info
  if (info.OperatingSystem?.startsWith('Docker Desktop'))
    return { state: 'problem', detail: unsupported.desktop }
  if (info.SecurityOptions?.includes('name=rootless'))
    return { state: 'problem', detail: unsupported.rootless }
  if (/^29\.0\.[012](?!\d)/.test(version))
    return {
      state: 'warning',
      detail: `Docker ${version} can crash when a MidoNet container exits; upgrade to 29.0.3 or later`,
    }
  const found = `Docker ${version}, driver ${driver}`
  const sandboxes = Object.entries(info.Runtimes ?? {})
    .filter(([name, { path = '' }]) => `${name} ${path}`.includes('runsc'))
    .map(([name]) => name)
  if (sandboxes.length === 0) return { state: 'ok', detail: found }
  return {
    state: sandboxes.includes(runtime) ? 'warning' : 'ok',
    detail:
      `${found}; gVisor containers cannot reach Docker's DNS server, so for the DNS names of an ` +
      `egress list, mount an /etc/resolv.conf with "nameserver ${dnsProxyAddress}"`,
  }
}
