/** Deletions that the agent has postponed, or paused until an operator confirms them. */
import type { Catalog, Failure, ProblemOf } from './catalog.ts'

/** The size of a paused deletion: `gone` of `all` objects. */
export interface PausedDeletion {
  /** The argument of `midonet repair --confirm`. */
  readonly source: string
  readonly gone: number
  readonly all: number
}

/** The number of objects of one type that Docker no longer lists. */
export interface MissingCount {
  readonly type: string
  readonly gone: number
  readonly all: number
}

function paused({ source }: PausedDeletion, problem: string, remedy: string): string {
  const confirm = `If they were deleted on purpose, run: midonet repair --confirm ${source}`
  return `${problem}, so cleanup is paused; ${remedy}. ${confirm}`
}

const checkStore = 'check that MIDONET_STORE names the right store'

const pausedDeletions = {
  'docker-objects-missing': (p: PausedDeletion & { counts: readonly MissingCount[] }) => {
    const counts = p.counts.map(({ type, gone, all }) => `${gone} of ${all} ${type}`)
    return paused(p, `Docker no longer lists ${counts.join(' and ')}`, 'check `docker network ls`')
  },
  'docker-engine-changed': (p: PausedDeletion & { networks: number; endpoints: number }) =>
    paused(
      p,
      `the ${p.networks} networks and ${p.endpoints} endpoints of this host were created by a ` +
        'different Docker Engine',
      'check MIDONET_DOCKER_SOCKET',
    ),
  'store-endpoints-missing': (p: PausedDeletion) =>
    paused(
      p,
      `the store has no endpoint for ${p.gone} of ${p.all} attached containers`,
      checkStore,
    ),
  'store-networks-missing': (p: PausedDeletion & { examples: readonly string[] }) =>
    paused(
      p,
      `the store has no network for ${p.gone} of ${p.all} uplinks of this host ` +
        `(${p.examples.join(', ')}…)`,
      checkStore,
    ),
  'store-routers-missing': (p: PausedDeletion) =>
    paused(
      p,
      `the store has no router for ${p.gone} of ${p.all} BGP speakers of this host`,
      checkStore,
    ),
  'etcd-objects-missing': (p: PausedDeletion) =>
    paused(
      p,
      `etcd is missing ${p.gone} of the ${p.all} objects in this host's replica`,
      'check whether it is a different etcd cluster, or was restored from an old snapshot',
    ),
  'etcd-empty': (p: PausedDeletion) =>
    paused(
      p,
      `etcd has no topology, but this host's replica has ${p.all} objects`,
      'restore etcd from a snapshot, or from the replica with `midonet store import ' +
        'leveldb:<state dir>/replica --to etcd://…`',
    ),
  'openstack-objects-missing': (p: PausedDeletion) =>
    paused(
      p,
      `${p.source} no longer lists ${p.gone} of its ${p.all} objects`,
      'check its database',
    ),
} satisfies Catalog

/** A paused deletion as a problem. */
export type PausedDeletionProblem = ProblemOf<typeof pausedDeletions>

/** The catalog of paused and postponed deletions. */
export const deletionProblems = {
  ...pausedDeletions,
  'deletion-pending': ({ reason, minutes }: Failure & { minutes: number }) =>
    `${reason}, but it may still be in use; it will be deleted in ${minutes} min unless it reappears`,
  'more-deletions-pending': ({ count }: { count: number }) => `${count} more deletions are pending`,
} satisfies Catalog
