/** The input of a reconciliation pass, and the differences that it finds. */

import type { Link } from '../../datapath/link.ts'
import type { Problem } from '../../problems/index.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { Selector } from '../container/select.ts'
import type { DockerNetwork } from '../engine/docker.ts'
import type { DockerEngine } from '../engine/docker-swarm.ts'
import type { RunningContainer } from './inventory.ts'

/** The state that a pass compares. */
export interface Snapshot {
  readonly store: Reader
  readonly links: readonly Link[]
  /** Docker's networks, or undefined if Docker is not part of the comparison. */
  readonly docker: readonly DockerNetwork[] | undefined
  readonly containers?: readonly RunningContainer[] | undefined
  readonly selector?: Pick<Selector, 'serviceOf'> | undefined
  /** The endpoints that Docker lists although their container is stopped or deleted. */
  readonly stale?: ReadonlySet<string> | undefined
  /** The reasons why it is unknown whether an endpoint is stale, by endpoint id. */
  readonly uninspected?: ReadonlyMap<string, string> | undefined
  readonly host: string
  /** The engine's view of the Swarm. An engine with a partial view cannot prove that a Swarm network is gone. */
  readonly swarm?: DockerEngine['swarm'] | undefined
  /** The name under which Docker uses this driver. */
  readonly driver: string
  /** Checks the container end of a missing link. If undefined, only the host's links are considered. */
  readonly hasEnd?: HasEnd | undefined
  /** Returns whether an attached link leads to the namespace of a container that has ended. */
  readonly hasRemovedSandbox?: ((endpoint: Endpoint) => boolean) | undefined
}

/**
 * A difference that the agent can repair, usually by deleting `id`. `freed` is a network that is marked as freed
 * but still exists in the Swarm.
 */
export interface Finding {
  readonly kind: 'endpoint' | 'network' | 'address' | 'pool' | 'link' | 'freed'
  readonly id: string
  readonly what: string
  /** The source that lacks the object, or undefined if the kernel proves that the object is gone. */
  readonly lackedBy?: 'docker' | 'store'
  /** The object may carry traffic, so the listing that omits it may be wrong. */
  readonly inUse?: boolean
}

/** Returns whether a container still has its end of the veth pair. */
export type HasEnd = (endpoint: Endpoint) => boolean

/** A difference that only an operator can correct. */
export interface Symptom {
  /** The affected object. The symptom is ignored for a while after a driver call for it, or for one of `others`. */
  readonly id: string
  readonly others?: readonly string[]
  readonly problem: Problem
}

/** The network configuration inside a container. */
export interface SandboxState {
  readonly interfaces: readonly {
    readonly mac: string
    readonly isUp: boolean
    /** The addresses, without prefix lengths. */
    readonly addresses: readonly string[]
  }[]
  /** The destinations of the default routes, and of all other routes through a gateway. */
  readonly gatewayRoutes: readonly string[]
  /** The IPv4 next hop of the default route. */
  readonly defaultGateway: string | undefined
}

/** Reads a container's network namespace, by default without IPv6. @throws LinkError */
export type ReadSandbox = (
  path: string,
  withIpv6?: boolean,
) => SandboxState | 'gone' | 'inaccessible'
