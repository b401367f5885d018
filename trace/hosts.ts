/** The state of the other hosts on a traced path. The topology still has the containers of a host that has died. */

import { probePaths } from '../cluster/tunnel-survey.ts'
import { tunnelRemedy, zoneBetween } from '../cluster/tunnels.ts'
import type { Core } from '../core/core.ts'
import { NameOwners } from '../driver/dns/owners.ts'
import type { Lifetime } from '../runtime/wait.ts'
import type { Path, PathFailure } from './path.ts'

/** The checks of other hosts. */
export interface HostChecks {
  readonly isDead: (host: string) => boolean
  /** Returns whether the name of the container at a port leads to another container first. */
  isPassedOver(port: string): boolean
  /** Probes the hosts of some paths, and adds a failure to those that end or start at an unreachable one. */
  check(paths: readonly Path[]): Promise<readonly Path[]>
}

type HostsCore = Pick<Core, 'store' | 'hostId' | 'liveness' | 'forwarding'>

/** Returns the checks for one trace. */
export function hostChecksOf(lifetime: Lifetime, core: HostsCore): HostChecks {
  const { store, liveness } = core
  const byBridge = new Map<string, NameOwners>()
  return {
    isDead: liveness.isDead,
    isPassedOver(port) {
      const endpoint = store.get('endpoint', port)
      const bridge = endpoint && store.get('network', endpoint.network)?.bridge
      if (endpoint === undefined || bridge === undefined) return false
      const owners = byBridge.get(bridge) ?? new NameOwners(store, bridge, liveness.isDead)
      byBridge.set(bridge, owners)
      const { names = [] } = store.get('dockerName', port) ?? {}
      const { host } = endpoint
      return liveness.isDead(host) || names.some((name) => owners.replacementOf(name, host))
    },
    async check(paths) {
      const hosts = [...new Set(paths.flatMap((path) => hostsOf(core, path)))]
      const failures = hosts.length === 0 ? [] : await findFailures(lifetime, core, hosts)
      return paths.map((path) => {
        const own = hostsOf(core, path)
        // The tunnel to a host does not matter for a connection that only that host sees.
        const isLocal = endsOf(core, path).includes(core.hostId) || path.failure !== undefined
        const failure = failures.find(
          (found) => own.includes(found.host) && (found.isHostDown || isLocal),
        )
        return failure === undefined ? path : { ...path, failure }
      })
    },
  }
}

function endsOf({ store }: HostsCore, { legs }: Path): readonly string[] {
  const ports = legs.flatMap((leg) => (leg.kind === 'port' ? [leg.port, leg.trip.receiver] : []))
  return ports.flatMap((port) => (port && store.get('binding', port)?.host) || [])
}

/** Returns the other hosts whose state decides a path. A denial holds in any case. */
function hostsOf(core: HostsCore, path: Path): readonly string[] {
  if (path.failure?.code === 'request-denied') return []
  return endsOf(core, path).filter((host) => host !== core.hostId)
}

async function findFailures(
  lifetime: Lifetime,
  { store, hostId, liveness, forwarding }: HostsCore,
  hosts: readonly string[],
): Promise<readonly Extract<PathFailure, { code: 'tunnel-down' }>[]> {
  const paths = await probePaths(lifetime, forwarding, hosts)
  const findFailure = async (host: string) => {
    const path = paths.find((probed) => probed.host === host)
    // Only a running agent answers the probes of a tunnel.
    if (path === undefined ? store.get('hostAlive', host) : !path.isSilent) return []
    const isHostDown = liveness.isDead(host) || !(await liveness.responds(host))
    if (path === undefined && !isHostDown) return []
    const remedy = liveness.isDead(host)
      ? 'start it, or start its containers on another host'
      : `check its agent, and ${tunnelRemedy(zoneBetween(store, hostId, host))}`
    return [{ code: 'tunnel-down', host, isHostDown, remedy } as const]
  }
  return (await Promise.all(hosts.map(findFailure))).flat()
}
