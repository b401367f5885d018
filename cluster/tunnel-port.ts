/**
 * The UDP port of the tunnels. Only one program of a host can have it, and Docker cannot change the port of an existing
 * Swarm. After a reboot, the agent would take it first, and Docker's overlay networks would fail.
 */
import { readFileSync } from 'node:fs'
import type { Core } from '../core/core.ts'
import { defaultZone } from '../core/host/underlay.ts'
import { DockerError } from '../driver/engine/docker.ts'
import type { DockerEngine } from '../driver/engine/docker-swarm.ts'
import { dockerProblem } from '../driver/engine/mirror.ts'
import { tunnelName } from '../names/interface-name.ts'
import { tunnelPorts } from '../packet/vxlan.ts'
import type { Scope } from '../runtime/scope.ts'
import { onEvent, onStore } from '../runtime/trigger.ts'
import { poll } from '../runtime/wait.ts'
import type { TunnelZone } from '../topology/model.ts'
import type { Draft, Reader } from '../topology/store/store.ts'
import { encryptedZone, ownTunnelPort, udpPortOf } from '../topology/tunnel.ts'
import { refuse } from './error.ts'
import type { ClusterDependencies, Report } from './host.ts'
import { portRemedy, zonesOf } from './tunnels.ts'

/** Returns the change that gives the zone of a new cluster its port. `own` is the topology of the founder. */
export async function chooseTunnelPort(
  host: ClusterDependencies,
  encrypts: boolean,
  report: Report,
): Promise<(draft: Draft, own: Reader) => void> {
  const swarm = encrypts ? undefined : await findSwarm(host, report)
  const isTaken = swarm && (swarm.overlayPort ?? tunnelPorts.vxlan) === tunnelPorts.vxlan
  if (isTaken)
    report(`this host is in a Swarm, so the tunnels use UDP port ${ownTunnelPort} by default`)
  return (draft, own) => {
    if (!encrypts && !isTaken) return
    const named = encrypts ? { id: encryptedZone } : { id: defaultZone, name: defaultZone }
    const zone: TunnelZone = own.get('tunnelZone', named.id) ?? { ...named, encapsulation: 'vxlan' }
    // A hardware switch supports only the standard port.
    const hasSwitch = own.list('vtep').some((vtep) => vtep.zone === zone.id)
    if (udpPortOf(zone) === tunnelPorts.vxlan && !hasSwitch)
      draft.put('tunnelZone', { ...zone, udpPort: ownTunnelPort })
  }
}

/** Rejects the join of a host whose Swarm has the port of the cluster. @throws ApiError */
export async function checkTunnelPort(
  host: ClusterDependencies,
  cluster: Reader,
  encrypts: boolean,
  report: Report,
): Promise<void> {
  const zone = cluster.get('tunnelZone', encrypts ? encryptedZone : defaultZone)
  const port = zone && udpPortOf(zone)
  const swarm = await findSwarm(host, report)
  if (zone === undefined || port === undefined || swarm === undefined) return
  const isOwn = host.links.find(tunnelName(zone.encapsulation, zone.udpPort)) !== undefined
  const isTaken =
    swarm.overlayPort === undefined
      ? !isOwn && (await isPortOfWorker(host, port, report))
      : swarm.overlayPort === port
  if (isTaken)
    refuse(
      `the cluster's tunnels use UDP port ${port}, which the Swarm of this host needs, so nothing was changed; ` +
        `before you join again, go to a host of the cluster, and ${portRemedy(zone)}`,
    )
}

/** Reports the zones of this host that have the port of its Swarm. */
export function followSwarmPort(
  scope: Scope,
  { store, hostId, docker }: Pick<Core, 'store' | 'hostId' | 'docker'>,
): void {
  let port: number | undefined
  scope.loop({
    name: 'swarm-port',
    triggers: [
      onEvent(docker.events, ({ type }) => type === 'any' || type === 'node'),
      // A host that leaves its Swarm only removes the network `ingress`.
      onEvent(docker.events, ({ type }) => type === 'network' && conflicts().length > 0),
      onStore(store, (change) => change.kind === 'zoneMember' && change.value?.host === hostId),
    ],
    problem: dockerProblem,
    async pass() {
      if (zonesOf(store, hostId).length === 0 || !docker.client.hasSocket()) return undefined
      const engine = await docker.client.engine()
      port = engine.overlayPort
      // A manager reports the port only once its Swarm has a leader.
      return engine.swarm === 'own' || conflicts().length > 0 ? recheckMs : undefined
    },
  })
  const conflicts = () =>
    zonesOf(store, hostId).flatMap((zone) =>
      port !== undefined && udpPortOf(zone) === port
        ? ({ code: 'tunnel-port-of-swarm', port, remedy: portRemedy(zone) } as const)
        : [],
    )
  scope.addProblems('the port of the tunnels', conflicts)
}

const recheckMs = 30_000
const ingressPace = { everyMs: 250, withinMs: 10_000 } as const

/** A worker does not report the port. Its ingress network holds it, but appears only after the join has returned. */
async function isPortOfWorker(
  host: ClusterDependencies,
  port: number,
  report: Report,
): Promise<boolean> {
  const isKnown = await orWarn(report, () =>
    poll(host, ingressPace, () => isBound(port) || host.client.hasIngress()).then(Boolean),
  )
  if (isKnown === false)
    report(
      `warning: cannot check whether the Swarm needs UDP port ${port}, because this node has no ingress network; ` +
        'compare it with the Data Path Port that docker info shows on a manager',
    )
  return isBound(port)
}

/** Returns the engine if it is in a Swarm. */
async function findSwarm(
  { client }: ClusterDependencies,
  report: Report,
): Promise<DockerEngine | undefined> {
  const engine = client.hasSocket() ? await orWarn(report, () => client.engine()) : undefined
  return engine?.swarm === 'none' ? undefined : engine
}

/** Runs a query of Docker. The commands of a cluster also work while Docker is stopped. */
async function orWarn<Result>(
  report: Report,
  query: () => Promise<Result>,
): Promise<Result | undefined> {
  try {
    return await query()
  } catch (error) {
    if (!(error instanceof DockerError)) throw error
    report(
      `warning: cannot check whether a Swarm needs the port of the tunnels (${error.message}); ` +
        'run midonet status when Docker responds',
    )
    return undefined
  }
}

function isBound(port: number): boolean {
  const hex = port.toString(16).toUpperCase().padStart(4, '0')
  return readFileSync('/proc/self/net/udp', 'utf8').includes(`: 00000000:${hex} `)
}
