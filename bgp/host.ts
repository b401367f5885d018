/** The speakers on a real host: their connection to the kernel, and the check for other reachable hosts. */
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import type { Core } from '../core/core.ts'
import type { Settings } from '../core/settings.ts'
import { inNamespace } from '../datapath/linux/namespace.ts'
import { openRouteMonitor } from '../datapath/linux/route-monitor.ts'
import { openLinks } from '../datapath/linux/rtnetlink.ts'
import { settingFile } from '../datapath/linux/sysctl.ts'
import type { Scope } from '../runtime/scope.ts'
import type { Store } from '../topology/store/store.ts'
import { errorMessage, hasCode } from '../values/error.ts'
import type { NamespaceView } from './instance.ts'
import { bgpProtocol } from './learned.ts'
import { namespaceSettings } from './namespace.ts'
import { BgpSpeakers } from './speakers.ts'

const limits = {
  /** The number of hosts to probe, and the time limit of a probe. */
  asked: 8,
  probeMs: 1_500,
} as const

/** The part of the agent that BGP needs. */
export type BgpDependencies = Pick<Core, 'hostId' | 'store' | 'links' | 'deletionGuard'> & {
  readonly settings: Pick<Settings, 'runDir' | 'frrDir' | 'bgpRoutes'>
  readonly forwarding: Pick<Core['forwarding'], 'started'>
}

/** Resolves when the learned routes are restored. `runDir` is the runtime directory of the routing daemons. */
export async function startSpeakers(
  scope: Scope,
  { settings, hostId, store, links, deletionGuard, forwarding }: BgpDependencies,
  runDir: string,
): Promise<BgpSpeakers> {
  const speakers = new BgpSpeakers(scope, {
    store,
    links,
    deletionGuard,
    hostId,
    runDir,
    frrDir: settings.frrDir,
    routesMax: settings.bgpRoutes,
    openNamespace: (path) => openNamespaceView(scope, path),
    reachesOthers: () => reachesOthers(store, hostId),
  })
  await speakers.adopt()
  void forwarding.started().then(() => speakers.start())
  return speakers
}

function openNamespaceView(scope: Scope, path: string): NamespaceView {
  const links = inNamespace(path, () => {
    for (const [setting, value] of namespaceSettings) writeSetting(scope, setting, value)
    return openLinks()
  })
  try {
    const monitor = openRouteMonitor(path, bgpProtocol)
    return {
      links,
      monitor,
      configure: (setting, value) => inNamespace(path, () => writeSetting(scope, setting, value)),
      close() {
        links.close()
        monitor.close()
      },
    }
  } catch (error) {
    links.close()
    throw error
  }
}

function writeSetting(scope: Scope, setting: string, value: string): void {
  try {
    writeFileSync(settingFile(setting), value)
  } catch (error) {
    // Some settings do not exist on a kernel without IPv6.
    if (!hasCode(error, 'ENOENT'))
      scope.warn(`cannot set ${setting} for a BGP speaker: ${errorMessage(error)}`)
  }
}

/** Returns true if any other host is reachable on the underlay, or if there is no other host. */
async function reachesOthers(store: Store, host: string): Promise<boolean> {
  const others = store
    .list('zoneMember')
    .filter((member) => member.host !== host)
    .map(({ address }) => address)
  const probed = [...new Set(others)].slice(0, limits.asked)
  if (probed.length === 0) return true
  return (await Promise.all(probed.map(isReachable))).includes(true)
}

/** Probes TCP port 1, which is normally closed. A refused connection also proves that the host is reachable. */
function isReachable(address: string): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host: address, port: 1 })
    const end = (isUp: boolean) => {
      clearTimeout(timer)
      socket.destroy()
      resolve(isUp)
    }
    const timer = setTimeout(() => end(false), limits.probeMs)
    socket.once('connect', () => end(true))
    socket.once('error', (error) => end(hasCode(error, 'ECONNREFUSED')))
  })
}
