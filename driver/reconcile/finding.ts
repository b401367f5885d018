/** The input of a reconciliation pass, and the differences that it finds. */

import type { Link } from '../../datapath/link.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DockerNetwork } from '../engine/docker.ts'
import type { DockerEngine } from '../engine/docker-swarm.ts'

/** What is compared. */
export interface Snapshot {
  readonly store: Reader
  readonly links: readonly Link[]
  /** Undefined when Docker is not compared with. */
  readonly docker: readonly DockerNetwork[] | undefined
  readonly host: string
  /** Which networks of a Swarm Docker knows; none of them is judged by one that knows its own only. */
  readonly swarm?: DockerEngine['swarm'] | undefined
  /** Our name among Docker's drivers. */
  readonly driver: string
  /** Checks the container end of a missing link. If undefined, only the host's links are considered. */
  readonly hasEnd?: HasEnd | undefined
}

/**
 * One disagreement. All but `report` and `freed` are put right by removing `id`; `freed` is a network that
 * Swarm has, though it was taken for freed.
 */
export interface Finding {
  readonly kind: 'endpoint' | 'network' | 'address' | 'pool' | 'link' | 'freed' | 'report'
  readonly id: string
  /** What is wrong, and for `report` what the user can do. */
  readonly what: string
  /** Whose list lacks it; undefined when the kernel itself shows that it is gone. */
  readonly lackedBy?: 'docker' | 'store'
  /** The object may carry traffic, so the listing that omits it may be wrong. */
  readonly inUse?: boolean
}

/** Whether a container still has its end of the link. */
export type HasEnd = (endpoint: Endpoint) => boolean
