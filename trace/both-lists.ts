/**
 * The second list of a denied connection. A packet ends at the first list that denies it, so the connection is
 * followed again as if the client's egress list were in observe mode.
 */

import { listDirectionOf } from '../policy/decision.ts'
import type { Endpoint } from '../topology/model.ts'
import type { Direction } from '../topology/policy/entry.ts'
import { isLocalContainerAddress } from '../topology/policy/local-containers.ts'
import { hostCidrsOf, localityOf } from '../topology/policy/names.ts'
import { indexed } from '../values/cache.ts'
import type { DenyReason } from './deny-reason.ts'
import type { TraceDependencies } from './dependencies.ts'
import { dependsOnRemoteLookups } from './dns-name.ts'
import { follow, hostOfAddress } from './follow.ts'
import { vipsAt } from './packet.ts'
import type { AtPort, Path } from './path.ts'

/** Marks the cause of a denied request if the list at the other end does not allow the request either. */
export async function withSecondList(
  dependencies: TraceDependencies,
  start: AtPort,
  cause: DenyReason,
): Promise<DenyReason> {
  if (cause.code !== 'policy') return cause
  const second = cause.direction === 'egress' ? 'ingress' : 'egress'
  // A recorded denial has the port from before the DNAT of an uplink or a VIP, which the missing entry must not have.
  if (isLocalContainerAddress(start.packet.src))
    return { ...cause, ...ingressEntryOf(await follow(dependencies, start)) }
  if (!mayDeny(dependencies, start, second)) return cause
  const roundTrip: TraceDependencies['roundTrip'] = (port, packet, options) =>
    dependencies.roundTrip(port, packet, { ...options, observesEgress: port === start.port })
  const paths = await follow({ ...dependencies, roundTrip }, start)
  if (!paths.some((path) => isDeniedBy(path, second))) return cause
  return { ...cause, isByBothLists: true, ...ingressEntryOf(paths) }
}

function ingressEntryOf(paths: readonly Path[]): { readonly ingressEntry: string } | undefined {
  for (const { failure } of paths)
    if (failure?.code === 'request-denied' && failure.cause.code === 'policy') {
      const { ingressEntry } = failure.cause
      if (ingressEntry !== undefined) return { ingressEntry }
    }
  return undefined
}

/** Returns the lists that deny a request, or that would deny it outside observe mode. */
export function denyingLists(cause: DenyReason): Direction[] {
  if (cause.code === 'server-name') return ['egress']
  if (cause.code !== 'policy') return []
  return cause.isByBothLists === true ? ['egress', 'ingress'] : [cause.direction]
}

const withList = indexed(({ policy }: Endpoint) => (policy?.ingress ? ['ingress'] : []))

/** Saves the simulation for most denials, such as those of a container that scans the internet. */
function mayDeny(dependencies: TraceDependencies, start: AtPort, list: Direction): boolean {
  const { reader } = dependencies
  const client = reader.get('endpoint', start.port)
  if (client === undefined) return false
  // An enforced egress list has allowed a request that reaches an ingress list.
  if (list === 'egress')
    return client.policy?.observes === true && !dependsOnRemoteLookups(dependencies, start)
  if (withList(reader.list('endpoint'), 'ingress').length === 0) return false
  const { dst } = start.packet
  return (
    localityOf(reader, hostCidrsOf(reader, client.host), dst) !== 'remote' ||
    vipsAt(reader.list('vip'), dst).length > 0 ||
    hostOfAddress(reader, dst) !== undefined
  )
}

function isDeniedBy({ failure, legs }: Path, list: Direction): boolean {
  if (failure?.code === 'request-denied' && denyingLists(failure.cause).includes(list)) return true
  return legs
    .flatMap((leg) => (leg.kind === 'port' ? [leg.trip.there, leg.trip.arrival] : []))
    .flatMap((trace) => trace?.typedSteps ?? [])
    .some((step) => step.code === 'observe-only' && listDirectionOf(step.chain.id) === list)
}
