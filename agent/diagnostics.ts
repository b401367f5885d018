/** The API handlers behind `midonet trace`, `midonet flows` and `midonet dpctl`. */
import type { ApiSettings } from '../api/api.ts'
import type { FastPath } from '../datapath/fast-path.ts'
import type { Driver } from '../driver/driver.ts'
import type { DockerNetwork } from '../driver/engine/docker.ts'
import { replaceIds } from '../text/names.ts'
import type { Store } from '../topology/store/store.ts'
import type { DeniedTraffic } from './flows/denied.ts'
import { chooseFlows, passedFlows } from './flows/list.ts'
import { traceBetween } from './trace/between.ts'
import { findTraceRequest, formatRecordedTraces, listTraces } from './trace/list.ts'
import { expandTracePacket, findTracePort } from './trace/packet.ts'
import { listFastConnections } from './worker/conntrack.ts'
import type { WorkerSupervisor } from './worker/supervisor.ts'

/** The parts of the agent that the diagnostic commands read. */
export interface DiagnosticSources {
  /** Resolves when the store is open and the forwarding worker has started. */
  readonly opened: Promise<{ store: Store; forwarding: WorkerSupervisor; fastPath: FastPath }>
  readonly driver: Driver
  readonly denied: DeniedTraffic
  /** Lists Docker's networks, or returns the last listing if Docker does not respond. */
  readonly dockerNetworks: () => Promise<readonly DockerNetwork[] | undefined>
}

/** Creates the handlers. Each one waits until the agent has started. */
export function diagnosticHandlers({
  opened,
  driver,
  denied,
  dockerNetworks,
}: DiagnosticSources): Pick<ApiSettings, 'trace' | 'path' | 'flows' | 'traces' | 'dpctl'> {
  const currentNames = async () => driver.names(await dockerNetworks())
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
      return { ...result, text: replaceIds(result.text, driver.names(networks)) }
    },
    async path(from, to) {
      const { store, forwarding } = await opened
      return traceBetween(store, { from, to }, await currentNames(), (port, packet) =>
        forwarding.call('traceRoundTrip', port, packet),
      )
    },
    async flows(filter) {
      const { store, forwarding } = await opened
      const traffic = await forwarding.call('traffic')
      const passed = passedFlows(store, driver.names(), traffic, Date.now())
      return { flows: chooseFlows(passed, denied.listWithCodes(), filter), isCut: traffic.isCut }
    },
    async traces(request) {
      const { store, forwarding } = await opened
      if (request === undefined)
        return { text: listTraces(store, await forwarding.call('recordedTraces')) }
      const traces = await forwarding.call('recordedTraces', findTraceRequest(store, request))
      return { ...traces, text: replaceIds(formatRecordedTraces(traces), await currentNames()) }
    },
    async dpctl(command, words) {
      const { forwarding, fastPath, store } = await opened
      const text = await forwarding.call('dpctl', command, words)
      if (command !== 'dump-conntrack') return { text }
      const all = [text, ...listFastConnections(fastPath, store)].join('\n').trimStart()
      return { text: replaceIds(all, await currentNames()) }
    },
  }
}
