/** `midonet trace` and `midonet dpctl` as a feature of the agent. */

import { type TraceSource, traceRoutes } from '../api/diagnostics.ts'
import { ApiError } from '../api/error.ts'
import type { Core, Feature } from '../core/core.ts'
import { replaceIds } from '../names/names.ts'
import { withListSteps } from '../policy/decision.ts'
import type { DnsFeature } from '../policy/dns/feature.ts'
import type { Scope } from '../runtime/scope.ts'
import { errorMessage, hasCode } from '../values/error.ts'
import { traceBetween } from './between.ts'
import { kernelDependencies, type TraceCore } from './dependencies.ts'
import { findContainer, listContainersFor } from './docker-lookup.ts'
import { hostChecksOf } from './hosts.ts'
import { findTraceRequest, formatRecordedTraces, listTraces } from './list.ts'
import { expandTracePacket, findTracePort, TracePacketError } from './packet.ts'

type HandlerCore = TraceCore & Pick<Core, 'names' | 'selector' | 'docker' | 'liveness'>

/** Adds the routes. The feature has no background work. */
export function startTraces(
  scope: Scope,
  core: HandlerCore,
  dns: Pick<DnsFeature, 'lookups'>,
): Feature {
  const { trace, path, traces, dpctl } = traceHandlers(scope, core, dns)
  const routes = traceRoutes({
    trace: (...args) => trace(...args).catch(rethrow),
    path: (...args) => path(...args).catch(rethrow),
    traces: (...args) => traces(...args).catch(rethrow),
    dpctl: (...args) => dpctl(...args).catch(rethrow),
  })
  return { routes }
}

/** Converts the errors that the user's input causes. A failure of the worker or of Docker keeps its code. */
function rethrow(error: unknown): never {
  if (!(error instanceof TracePacketError || hasCode(error, 'REFUSED'))) throw error
  throw new ApiError('INVALID_REQUEST', errorMessage(error), { cause: error })
}

function traceHandlers(
  scope: Scope,
  core: HandlerCore,
  { lookups }: Pick<DnsFeature, 'lookups'>,
): TraceSource {
  const { store, names, selector, docker, forwarding } = core
  const withNames = async (text: string) => {
    await docker.refresh()
    return replaceIds(text, names)
  }
  return {
    async trace(port, packet) {
      const id = await findPort(core, port)
      const result = await forwarding.call('trace', id, expandTracePacket(store, id, packet))
      return { ...result, text: replaceIds(withListSteps(store, result, names), names) }
    },
    async path(from, to) {
      await docker.refresh()
      const findOther = (name: string) => findContainer(docker, name)
      return traceBetween(
        { ...kernelDependencies(core), hosts: hostChecksOf(scope, core) },
        { names, selector, findOther, lookups },
        { from, to },
      )
    },
    async traces(request) {
      if (request === undefined)
        return { text: listTraces(store, await forwarding.call('recordedTraces')) }
      const traces = await forwarding.call('recordedTraces', findTraceRequest(store, request))
      return { ...traces, text: await withNames(formatRecordedTraces(traces)) }
    },
    async dpctl(command, words) {
      const text = await forwarding.call('dpctl', command, words)
      return { text: command === 'dump-conntrack' ? await withNames(text) : text }
    },
  }
}

/** Resolves the name of a port or of its container. @throws TracePacketError, DockerError */
async function findPort({ store, docker }: HandlerCore, name: string): Promise<string> {
  const find = () => {
    const attached = store
      .list('endpoint')
      .flatMap(({ id, cni }) => (cni === undefined ? [] : [{ id, container: cni.container }]))
    return findTracePort(store, name, [
      ...docker.networks.flatMap(({ endpoints }) => endpoints),
      ...attached,
    ])
  }
  await docker.refresh()
  try {
    return find()
  } catch (error) {
    if (!(error instanceof TracePacketError)) throw error
    await listContainersFor(docker, name)
    return find()
  }
}
