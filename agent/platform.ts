/** The agent's access to the kernel, to Docker and to containers. A test replaces all of it with fakes. */

import { ports } from '../cluster/roster.ts'
import type { Settings } from '../core/settings.ts'
import { startWorkerThread } from '../core/worker/supervisor.ts'
import type { MonitoredLinks } from '../datapath/link.ts'
import { openConnections } from '../datapath/linux/conntrack.ts'
import { openContainer } from '../datapath/linux/container-link.ts'
import { holdFile } from '../datapath/linux/file-lease.ts'
import { probeKernel } from '../datapath/linux/kernel-probe.ts'
import { monitorLinks } from '../datapath/linux/link-monitor.ts'
import { inNamespace } from '../datapath/linux/namespace.ts'
import { openLinks } from '../datapath/linux/rtnetlink.ts'
import { sandboxLinks } from '../driver/container/sandbox-links.ts'
import type { ContainerAccess } from '../driver/driver.ts'
import { type DockerClient, openDocker } from '../driver/engine/docker.ts'
import { reachSandbox } from '../driver/engine/dockerd.ts'
import { sandboxReader } from '../driver/reconcile/sandbox-reader.ts'
import type { GatewayDependencies } from '../gateway/gateway.ts'
import { runCommand } from '../gateway/host/exec.ts'
import type { Scope } from '../runtime/scope.ts'
import type { ProbeKernel } from '../topology/liveness.ts'

/** Everything outside of the agent's process, except for the store and the state files. */
export interface Platform {
  readonly links: MonitoredLinks
  readonly client: DockerClient
  readonly access: ContainerAccess
  readonly firewall: Pick<
    GatewayDependencies,
    'connections' | 'run' | 'settings' | 'monitorRuleset'
  >
  readonly probeKernel: ProbeKernel
  readonly startThread: typeof startWorkerThread
}

/** Opens the real platform. */
export function openPlatform(scope: Scope, { dockerSocket, managedSocket }: Settings): Platform {
  // Docker mounts the host's /run and /var/lib under /host in a managed plugin.
  const root = managedSocket === undefined ? '' : '/host'
  const pathOf = (path: string) => path.replace(/^(\/var)?\/run\//, `${root}/run/`)
  const enter = <T>(path: string, work: () => T) => inNamespace(pathOf(reachSandbox(path)), work)
  return {
    links: scope.own(monitorLinks()),
    client: openDocker(dockerSocket),
    access: {
      openContainer,
      hostsFiles: { root, hold: holdFile },
      sandboxes: { enter, nft: (script) => runCommand('nft', ['-f', '-'], script) },
      readSandbox: sandboxReader(enter),
      openRoutes: (path) => enter(path, openLinks),
      sandboxLinks: sandboxLinks(enter, pathOf),
    },
    firewall: { connections: openConnections() },
    probeKernel: (address, signal) => probeKernel(address, ports.service, signal),
    startThread: startWorkerThread,
  }
}
