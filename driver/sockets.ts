/** The sockets of Docker's plugin protocol. They open before the store, because Docker waits only seconds. */
import type { EarlySocket } from '../api/early-socket.ts'
import { keepSocket } from '../api/kept-socket.ts'
import { listenOnSocket } from '../api/socket.ts'
import type { Links } from '../datapath/link.ts'
import type { Scope } from '../runtime/scope.ts'
import { ipamCalls, plainIpamCalls } from './plugin/ipam-driver.ts'
import { lenientNetworkCalls, networkCalls } from './plugin/network-driver.ts'
import { patientCalls } from './plugin/patience.ts'
import {
  createPluginApp,
  type PluginCalls,
  type PluginLimits,
  type StartedDriver,
} from './plugin/server.ts'
import { allocateNetwork, lenientSwarmCalls, swarmCalls } from './swarm/swarm.ts'

/** The scope of the networks that a socket creates: a single host or a Swarm. */
export type NetworkScope = 'local' | 'global'

/** The dependencies of the sockets. */
export interface PluginSocketDependencies {
  readonly settings: {
    readonly pluginSocket: string
    /** Set only when the agent runs as a managed plugin. `scope` applies to this socket. */
    readonly managedSocket?: string | undefined
    readonly scope: NetworkScope
  }
  /** The socket of the managed plugin, if it is already open. */
  readonly earlySocket?: EarlySocket | undefined
  readonly links: Links
  /** Calls wait for this. If the start fails, Docker receives the error. */
  readonly started: Promise<StartedDriver>
  readonly limits?: PluginLimits | undefined
}

/** Opens both sockets. @throws SocketError code `IN_USE` if another agent is listening on one */
export async function openPluginSockets(
  scope: Scope,
  dependencies: PluginSocketDependencies,
): Promise<void> {
  const { settings, earlySocket, started, limits } = dependencies
  const appOf = (networks: NetworkScope) =>
    createPluginApp(callsFor(networks, dependencies), started, limits)
  if (settings.managedSocket !== undefined) {
    const app = appOf(settings.scope)
    earlySocket?.serve(app)
    keepSocket(
      scope,
      'managed-socket',
      earlySocket ?? (await listenOnSocket(settings.managedSocket, app)),
    )
  }
  keepSocket(scope, 'plugin-socket', await listenOnSocket(settings.pluginSocket, appOf('local')))
}

/** Returns the handlers for a socket, which depend on the scope that it reports to Docker. */
function callsFor(scope: NetworkScope, { links, started }: PluginSocketDependencies): PluginCalls {
  const capabilities = { Scope: scope, ConnectivityScope: scope }
  const plain: PluginCalls['plain'] = {
    'Plugin.Activate': () => ({ Implements: ['NetworkDriver', 'IpamDriver'] }),
    'NetworkDriver.GetCapabilities': () => capabilities,
    ...plainIpamCalls,
  }
  const calls = patientCalls({ ...networkCalls, ...ipamCalls })
  const lenient = patientCalls(lenientNetworkCalls)
  if (scope === 'local') return { plain, calls, lenient }
  const allocate = (body: () => unknown) => allocateNetwork(links, started, body())
  return {
    plain: { ...plain, 'NetworkDriver.AllocateNetwork': allocate },
    calls: { ...calls, ...patientCalls(swarmCalls) },
    lenient: { ...lenient, ...lenientSwarmCalls },
  }
}
