/** The connection of the BGP speakers to the kernel, and the check for other reachable hosts. */
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import type { Settings } from '../../agent/settings.ts'
import type { Links } from '../../datapath/link.ts'
import { inNamespace } from '../../datapath/linux/namespace.ts'
import { openRouteMonitor } from '../../datapath/linux/route-monitor.ts'
import { openLinks } from '../../datapath/linux/rtnetlink.ts'
import { settingFile } from '../../datapath/linux/sysctl.ts'
import type { DeletionGuard } from '../../topology/deletion-guard.ts'
import type { Store } from '../../topology/store/store.ts'
import type { NamespaceView } from './instance.ts'
import { bgpProtocol } from './learned.ts'
import { namespaceSettings } from './namespace.ts'
import { Speakers } from './speakers.ts'

const limits = {
  /** The number of hosts to probe, and the time limit of a probe. */
  asked: 8,
  probeMs: 1_500,
} as const

/** Returns the runtime directory of the routing daemons. */
export function bgpFolder(settings: Pick<Settings, 'runDir'>): string {
  return join(settings.runDir, 'bgp')
}

/** Starts a routing daemon for each router that has an AS number and a port on this host. */
export function startSpeakers(
  settings: Settings,
  host: {
    readonly id: string
    readonly store: Store
    readonly links: Links
    readonly held: DeletionGuard
  },
): Speakers {
  return new Speakers({
    store: host.store,
    links: host.links,
    held: host.held,
    hostId: host.id,
    runDir: bgpFolder(settings),
    frrDir: settings.frrDir,
    routesMax: settings.bgpRoutes,
    openNamespace: openNamespaceView,
    reachesOthers: () => reachesOthers(host.store, host.id),
  })
}

function openNamespaceView(path: string): NamespaceView {
  const links = inNamespace(path, () => {
    for (const [setting, value] of namespaceSettings) writeSetting(setting, value)
    return openLinks()
  })
  const monitor = openRouteMonitor(path, bgpProtocol)
  return {
    links,
    monitor,
    configure: (setting, value) => inNamespace(path, () => writeSetting(setting, value)),
    close() {
      links.close()
      monitor.close()
    },
  }
}

function writeSetting(setting: string, value: string): void {
  try {
    writeFileSync(settingFile(setting), value)
  } catch {
    // Some settings do not exist on a kernel without IPv6.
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
    socket.once('error', (error) => end('code' in error && error.code === 'ECONNREFUSED'))
  })
}
