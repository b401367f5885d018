/** The API handlers behind `midonet trace`, `midonet flows`, `midonet policy` and `midonet dpctl`. */

import type { WorkerSupervisor } from '../agent/worker/supervisor.ts'
import type { ApiSettings } from '../api/api.ts'
import type { Driver } from '../driver/driver.ts'
import {
  type DockerContainer,
  DockerError,
  type DockerNetwork,
  type DockerView,
} from '../driver/engine/docker.ts'
import type { Connection } from '../forwarder/observe/traffic.ts'
import type { Gateway } from '../gateway/gateway.ts'
import { withListSteps } from '../policy/decision.ts'
import type { Lookups } from '../policy/dns/lookups.ts'
import { type PolicyParts, policyHandlers } from '../policy/handlers.ts'
import { replaceIds } from '../text/names.ts'
import type { Store } from '../topology/store/store.ts'
import type { TrafficRecord } from './flows/record.ts'
import { traceBetween } from './trace/between.ts'
import { findTraceRequest, formatRecordedTraces, listTraces } from './trace/list.ts'
import { expandTracePacket, findTracePort } from './trace/packet.ts'
import { kernelWorld, type TraceParts } from './trace/world.ts'

/** The parts of the agent that exist once the store is open and the forwarding worker has started. */
export interface OpenedParts {
  readonly hostId: string
  readonly store: Store
  readonly forwarding: WorkerSupervisor
  readonly gateway: Gateway
  readonly lookups: Lookups
}

/** The parts of the agent that the diagnostic commands read. */
export interface DiagnosticSources {
  readonly opened: Promise<OpenedParts>
  readonly driver: Driver
  readonly docker: DockerView
  readonly sandboxes: TraceParts['sandboxes']
  readonly traffic: TrafficRecord
  /** Receives the forwarder's reports that a query has read. */
  readonly forwarded: Forwarded
  readonly policy: () => Promise<PolicyParts>
  /** Adds the denied DNS lookups that are still pending to `traffic`. */
  readonly flushLookups: () => void
  /** Lists Docker's networks, or returns the last listing if Docker does not respond. */
  readonly dockerNetworks: () => Promise<readonly DockerNetwork[] | undefined>
}

/** Records connections. The result resolves when they can be listed. */
export type Forwarded = (connections: readonly Connection[]) => Promise<void>

/** The number of times that one query reads the datapath's backlog of new connections. */
const readsMax = 128

/** Records the connections that the forwarder has not reported yet. `hasMore` is set if they were too many. */
export async function readTraffic(forwarding: WorkerSupervisor, forwarded: Forwarded) {
  for (let reads = 1; ; reads++) {
    const { connections, ...state } = await forwarding.call('traffic')
    await forwarded(connections)
    if (!state.hasMore || reads === readsMax) return state
  }
}

/** Returns the sources of a trace. */
export function tracePartsOf(
  { hostId, store, forwarding, gateway }: OpenedParts,
  sandboxes: TraceParts['sandboxes'],
): TraceParts {
  const roundTrip: TraceParts['roundTrip'] = (...args) => forwarding.call('traceRoundTrip', ...args)
  return { reader: store, hostId, gateway, sandboxes, roundTrip }
}

/** Creates the handlers. Each one waits until the agent has started. */
export function diagnosticHandlers({
  opened,
  driver,
  docker,
  sandboxes,
  traffic,
  forwarded,
  policy,
  flushLookups,
  dockerNetworks,
}: DiagnosticSources): Pick<
  ApiSettings,
  'trace' | 'path' | 'flows' | 'policy' | 'traces' | 'dpctl'
> {
  // Concurrent requests share one listing, which takes a call to Docker for each network.
  let listing: ReturnType<typeof dockerNetworks> | undefined
  const currentNames = async () => {
    listing ??= dockerNetworks().finally(() => {
      listing = undefined
    })
    return driver.names(await listing)
  }
  return {
    async trace(port, packet) {
      const { store, forwarding } = await opened
      const networks = await dockerNetworks()
      const attached = store
        .list('endpoint')
        .flatMap(({ id, cni }) => (cni === undefined ? [] : [{ id, container: cni.container }]))
      const endpoints = [...(networks?.flatMap((network) => network.endpoints) ?? []), ...attached]
      const id = findTracePort(store, port, endpoints)
      const result = await forwarding.call('trace', id, expandTracePacket(store, id, packet))
      const names = driver.names(networks)
      return { ...result, text: replaceIds(withListSteps(store, result, names), names) }
    },
    async path(from, to) {
      const world = kernelWorld(tracePartsOf(await opened, sandboxes))
      const directory = {
        names: await currentNames(),
        findOther: (name: string) => findContainer(docker, name),
        lookups: (await opened).lookups,
      }
      return traceBetween(world, directory, { from, to })
    },
    async flows(filter) {
      const { hasMore, isIncomplete } = await readTraffic((await opened).forwarding, forwarded)
      const isCut = (isIncomplete || hasMore) && filter.dropped !== true
      flushLookups()
      return { flows: await traffic.list(filter), isCut }
    },
    policy: policyHandlers(policy, currentNames),
    async traces(request) {
      const { store, forwarding } = await opened
      if (request === undefined)
        return { text: listTraces(store, await forwarding.call('recordedTraces')) }
      const traces = await forwarding.call('recordedTraces', findTraceRequest(store, request))
      return { ...traces, text: replaceIds(formatRecordedTraces(traces), await currentNames()) }
    },
    async dpctl(command, words) {
      const { forwarding } = await opened
      const text = await forwarding.call('dpctl', command, words)
      if (command !== 'dump-conntrack') return { text }
      return { text: replaceIds(text, await currentNames()) }
    },
  }
}

/** Looks up a container by name in Docker. If Docker does not respond, the name is unknown. */
async function findContainer(
  docker: DockerView,
  name: string,
): Promise<DockerContainer | 'stopped' | undefined> {
  // The name becomes part of a URL.
  if (!/^[a-zA-Z0-9][\w.-]*$/.test(name)) return undefined
  try {
    const running = (await docker.containers?.())?.find((one) => one.name === name)
    if (running !== undefined) return running
    return Object(await docker.describe?.(name)).State?.Running === false ? 'stopped' : undefined
  } catch (error) {
    if (error instanceof DockerError) return undefined
    throw error
  }
}
