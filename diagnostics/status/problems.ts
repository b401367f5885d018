/** The problems that no component has, because they follow from the worker's status and from the store. */
import type { Core } from '../../core/core.ts'
import { thisHost } from '../../core/host/host.ts'
import { takenByHost } from '../../driver/model/network/subnet.ts'
import { findDisconnected } from '../../driver/reconcile/diagnostics.ts'
import type { Names } from '../../names/names.ts'
import type { Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { findBalancerProblems } from './balancers.ts'
import {
  findOverlapProblems,
  findPathProblems,
  findUnderlayProblems,
  withPortRemedy,
} from './host-problems.ts'

/** Registers the problems. Each kind has its own source, so that a check that throws hides no other problem. */
export function addDerivedProblems(
  scope: Scope,
  core: Pick<Core, 'settings' | 'hostId' | 'store' | 'links' | 'names' | 'forwarding' | 'liveness'>,
  isUnderlaySetting: boolean,
): void {
  const { settings, hostId, store, links, names, forwarding } = core
  scope.addProblems('forwarding', async () => {
    const { running, lastError, forwarder } = await forwarding.status()
    return [
      running ? undefined : { code: 'forwarding-stopped', reason: String(lastError) },
      ...(forwarder?.problems ?? []).map((problem) =>
        withPortRemedy(store, hostId, withContainerNames(problem, names)),
      ),
      ...findPathProblems(store, hostId, forwarder?.paths ?? []),
    ]
  })
  scope.addProblems('the networks', () => findDisconnected(store, hostId, names))
  scope.addProblems('the load balancers', () => findBalancerProblems(core))
  const { underlay } = settings
  if (underlay !== undefined)
    scope.addProblems('the underlay', () =>
      findUnderlayProblems(store, thisHost(hostId, links), underlay, isUnderlaySetting),
    )
  scope.addProblems("the host's subnets", () =>
    findOverlapProblems(store, hostId, takenByHost(links), names),
  )
}

/** The forwarder knows ports only by their ids. */
function withContainerNames(problem: Problem, names: Names): Problem {
  if (
    problem.code === 'upcalls-lost' ||
    problem.code === 'flows-unprepared' ||
    problem.code === 'flow-limit' ||
    problem.code === 'mask-limit' ||
    problem.code === 'foreign-filter' ||
    problem.code === 'sensor-limit'
  )
    return { ...problem, ports: [...new Set(problem.ports.map((port) => names.get(port) ?? port))] }
  if (problem.code === 'tls-limit')
    return { ...problem, port: names.get(problem.port) ?? problem.port }
  if (problem.code !== 'port-connection-limit') return problem
  return {
    ...problem,
    ports: problem.ports.map((port) => ({ ...port, port: names.get(port.port) ?? port.port })),
  }
}
